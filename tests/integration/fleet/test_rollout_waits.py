"""What a real agent keeps, and what it shows, while it waits for its group or for its service."""

import re
import signal
from types import SimpleNamespace

import pytest

from etcd_agent.disk.locks import is_locked
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

HOST = "h00"
CHECKS = """cmd = "! grep -q SICK FOLDER/app.conf"
[check]
cmd = "! grep -q INVALID {{src}}"
"""


@pytest.fixture
def group(tmp_path):
    """One host with the value "first"."""
    with start_server("etcd-py", tmp_path) as server, AgentFleet(tmp_path, 1, [server.url]) as fleet:

        def ctl(command):
            done = run_ctl(server.url, *command.split())
            return done.stdout + done.stderr

        def shows(command, pattern):
            wait_until(lambda: re.search(pattern, ctl(command)), lambda: ctl(command) + fleet.log(HOST))

        def has(value):
            wait_until(lambda: fleet.content(HOST).startswith(value), lambda: fleet.log(HOST))

        with (tmp_path / HOST / "conf.d/app.toml").open("a") as file:
            file.write(CHECKS.replace("FOLDER", str(tmp_path / HOST)))
        ctl("put /app/value first")
        fleet.start(HOST)
        shows("rollout status web", "#1: DONE")
        yield SimpleNamespace(ctl=ctl, shows=shows, has=has, fleet=fleet, folder=tmp_path / HOST)


def test_a_forced_apply_outlasts_the_wait_for_a_slot_but_not_its_keys(group):
    def force_during_a_halt():
        group.ctl("rollout halt web")
        group.shows("rollout status web", "halted")
        assert group.fleet.run(HOST, "apply", "--force", "app").returncode == 6

    force_during_a_halt()
    reloads = len(group.fleet.events)
    group.ctl("rollout resume web")
    wait_until(lambda: len(group.fleet.events) == reloads + 2, "the forced reload")
    group.shows("fleet", "APPLIED")

    force_during_a_halt()
    group.ctl("put /app/unread other")
    wait_until(lambda: "--force has ended" in group.fleet.log(HOST), lambda: group.fleet.log(HOST))
    group.ctl("rollout resume web")
    assert "applied" in group.ctl("put /app/unread again --wait")
    assert len(group.fleet.events) == reloads + 2


@pytest.mark.parametrize(
    ("value", "state", "restarts"),
    [("BAD", "ROLLED_BACK", False), ("BAD", "ROLLED_BACK", True), ("INVALID", "FAILED", False)],
)
def test_a_repair_that_waits_hides_no_failure(group, value, state, restarts):
    group.ctl(f"put /app/value {value}")
    group.shows("fleet", state)
    group.ctl("rollout halt web")
    (group.folder / "app.conf").write_text("edited")
    if restarts:
        group.fleet.restart(HOST, signal.SIGTERM)
        wait_until(lambda: group.fleet.log(HOST).count("ready: ") == 2, "the start")
    group.fleet.run(HOST, "apply", "app")
    group.shows("fleet", state)
    assert "WAITING_SLOT" not in group.fleet.run(HOST, "status").stdout
    assert group.fleet.content(HOST) == "edited"
    group.ctl("rollout resume web")
    group.ctl("put /app/value second")
    group.has("second")


def test_doctor_warns_of_a_service_that_fails_before_its_rollback(group):
    resource = group.folder / "conf.d/app.toml"
    resource.write_text(resource.read_text().replace("retries = 0", "retries = 1000"))
    group.fleet.restart(HOST, signal.SIGTERM)
    group.ctl("put /app/value SICK")
    group.shows("doctor", "warning: the service fails during a change: app on h00")
    assert "note: the rollout of app is in progress" in group.ctl("doctor")
    assert re.search("APPLYING.*the service fails", group.ctl("fleet"))
    (group.folder / "app.conf").write_text("it has started")
    group.shows("rollout status web", "#2: DONE")
    wait_until(lambda: "the service fails" not in group.ctl("doctor") + group.ctl("fleet"), "the report")


@pytest.mark.parametrize(
    ("edit", "loaded"),
    [
        ("second on h00\n", ["second"]),
        ("second on h00\n# in a hurry\n", ["second"]),
        ("other\n", ["first", "second"]),
    ],
)
def test_a_host_that_got_a_change_by_hand_does_not_go_back_before_its_turn(group, edit, loaded):
    script, history = group.fleet.folder / "reload", group.folder / "loaded"
    history.touch()
    script.write_text(script.read_text().replace("sleep 0.02", f"cat {group.folder}/app.conf >>{history}"))
    group.fleet.signal(HOST, signal.SIGTERM)
    wait_until(lambda: not is_locked(str(group.folder / "state")), "the end of the agent")
    (group.folder / "app.conf").write_text(edit)
    group.ctl("put /app/value second")
    group.fleet.start(HOST)
    group.shows("rollout status web", "#2: DONE")
    assert (history.read_text().split()[::3], group.fleet.content(HOST)) == (loaded, "second on h00\n")
