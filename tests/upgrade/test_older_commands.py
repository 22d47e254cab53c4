"""The `--wait` of earlier releases beside today's agents, while programs keep keys up to date."""

from __future__ import annotations

import re
import signal
import subprocess
from contextlib import ExitStack

import pytest

from tests.integration import fleet_support
from tests.integration.fleet.test_keys_of_programs import Deployment
from tests.limits import expiring
from tests.upgrade.conftest import CHECKOUTS
from tests.waiting import SCENARIO_S, WAIT_S

WAITING = [each for each in CHECKOUTS if any(each.glob("etcd_*/**/operator/following.py"))]
"""The releases whose `put` has `--wait`."""
LIMIT = f"{WAIT_S / 4:g}s"
"""Less than the minute after which a quiet host writes its status anyway."""


@pytest.fixture(params=WAITING, ids=lambda checkout: checkout.name)
def older(request):
    def status_of(world, line, limit=LIMIT):
        program = request.param / ".venv/bin/etcd-pyctl"
        words = [program, "--endpoints", world.server.url, *line.split(), "--wait", "--timeout", limit]
        return subprocess.run(words, stdin=subprocess.DEVNULL, timeout=WAIT_S, check=False).returncode

    return status_of


@pytest.mark.parametrize("more", ["", '[rollout]\nurgent = ["/app/leader"]\n'], ids=["leased", "listed"])
@pytest.mark.parametrize("has_heartbeat", [False, True])
def test_a_wait_ends_with_the_right_status(older, tmp_path, monkeypatch, more, has_heartbeat):
    # The frozen host must stay a member, however long a command takes to start.
    lasting = re.sub(r'ttl = "\d+s"', f'ttl = "{SCENARIO_S:g}s"', fleet_support.AGENT)
    monkeypatch.setattr(fleet_support, "AGENT", lasting)
    with ExitStack() as stack:
        world = Deployment(stack, tmp_path, more=more)
        if has_heartbeat:
            stack.enter_context(world.writing("/app/heartbeat", world.lease))
            world.until(lambda: (beat := world.client.get("/app/heartbeat")) and int(beat.value) > 10)
        assert older(world, "rollout status web") == 0
        assert older(world, "put /app/password two") == 0
        assert [world.fleet.content(name) for name in world.fleet.names] == ["pg1 two\n"] * 2

        world.fleet.signal("h01", signal.SIGSTOP)
        try:
            world.lead("pg2")
            assert older(world, "rollout status web", f"{expiring(2)}s") != 0, "h01 lacks the leader"
        finally:
            world.fleet.signal("h01", signal.SIGCONT)
        assert older(world, "rollout status web") == 0
        assert [world.fleet.content(name) for name in world.fleet.names] == ["pg2 two\n"] * 2

        world.fail("down", "three")
        assert older(world, "put /app/password three") == 8
