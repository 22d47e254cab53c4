"""A change that ends its service stops at the first host, also in a group without a canary."""

import signal

import pytest

from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

RESOURCE = """
[resource]
keys = ["/app"]
[[template]]
src = "app.j2"
dest = "HOST/app.conf"
[reload]
cmd = "! grep -q fatal HOST/app.conf || rm -f HOST/alive"
"""
HEALTH = '[health]\ncmd = "test -e HOST/alive"\nretries = 0\n'
OBSERVER = """
import os
from etcd_agent import Activity, ServiceState, hookimpl

@hookimpl
def agent_observe():
    return [ServiceState("app", Activity.RUNNING if os.path.exists("HOST/alive") else Activity.STOPPED)]
"""
ENDS = {
    "the old files do not revive it": HEALTH,
    "rollbacks are off": HEALTH + "[rollback]\nenabled = false\n",
    "it exits without an error": "[plugins.observer]\n",
}


def configure(host, end):
    (host / "alive").touch()
    (host / "conf.d/app.toml").write_text((RESOURCE + ENDS[end]).replace("HOST", str(host)))
    if "observer" in ENDS[end]:
        (host / "plugins.d").mkdir()
        (host / "plugins.d/observer.py").write_text(OBSERVER.replace("HOST", str(host)))
    settings = (host / "agent.toml").read_text().replace('canary = ["h00"]', "")
    (host / "agent.toml").write_text(settings.replace("max_concurrent = 2", "max_concurrent = 1"))


@pytest.mark.parametrize("end", ENDS)
def test_the_group_is_halted_until_the_service_works_again(tmp_path, end):
    with start_server("etcd-py", tmp_path) as server, AgentFleet(tmp_path, 2, [server.url]) as fleet:

        def status():
            return run_ctl(server.url, "rollout", "status", "web").stdout

        def dead():
            return [name for name in fleet.names if not (tmp_path / name / "alive").exists()]

        for name in fleet.names:
            configure(tmp_path / name, end)
        run_ctl(server.url, "put", "/app/value", "first")
        fleet.start(*fleet.names)
        wait_until(lambda: all(map(fleet.content, fleet.names)) and "DONE" in status(), status)

        run_ctl(server.url, "put", "/app/value", "fatal")
        wait_until(lambda: "HALTED" in status() or len(dead()) == 2, status)
        (first,) = dead()
        fleet.restart(first, signal.SIGTERM)
        wait_until(lambda: fleet.log(first).count("ready: ") == 2, lambda: fleet.log(first))
        wait_until(lambda: fleet.content(first).startswith("fatal"), "the second attempt")
        fleet.run(first, "apply", "app")
        waited = run_ctl(server.url, "rollout", "status", "web", "--wait")
        assert (waited.returncode != 0, "HALTED" in status(), dead()) == (True, True, [first])

        (tmp_path / first / "alive").touch()
        assert run_ctl(server.url, "put", "/app/value", "second", "--wait").returncode == 0
        assert all(fleet.content(name).startswith("second") for name in fleet.names)


@pytest.mark.parametrize("state", ["paused", "blocked"])
def test_promote_asks_the_canary_whether_it_is_still_healthy(tmp_path, state):
    with start_server("etcd-py", tmp_path) as server, AgentFleet(tmp_path, 2, [server.url]) as fleet:

        def rollout(*words):
            return run_ctl(server.url, "rollout", *words, "web")

        for name in fleet.names:
            configure(tmp_path / name, "the old files do not revive it")
            with (tmp_path / name / "conf.d/app.toml").open("a") as resource:
                resource.write(f'[check]\ncmd = "test ! -e {tmp_path / name}/refuses"\n')
        run_ctl(
            server.url, "group", "set", "web", "--canary", "none", "--waves", "1:0s:pause", "--bake", "0s"
        )
        run_ctl(server.url, "put", "/app/value", "first")
        fleet.start(*fleet.names)
        wait_until(lambda: any(map(fleet.content, fleet.names)), "the first files")
        wait_until(
            lambda: rollout("promote").returncode and all(map(fleet.content, fleet.names)), "all hosts"
        )
        assert rollout("status", "--wait").returncode == 0

        run_ctl(server.url, "put", "/app/value", "second")
        wait_until(lambda: "PAUSED" in rollout("status").stdout, "the pause")
        (canary,) = (name for name in fleet.names if fleet.content(name).startswith("second"))
        if state == "blocked":
            (other,) = set(fleet.names) - {canary}
            # The news of the pause starts a pass, whose refusal would block the rollout before the promotion.
            wait_until(lambda: "paused" in fleet.log(other).splitlines()[-1], "that pass")
            (tmp_path / other / "refuses").touch()
            assert rollout("promote").returncode == 0
            wait_until(lambda: "BLOCKED" in rollout("status").stdout, "the refusal")
        (tmp_path / canary / "alive").unlink()
        refused = rollout("promote")
        assert refused.returncode != 0 and f": {canary} is unhealthy" in refused.stderr
        shown = rollout("status").stdout
        assert "BLOCKED" in shown and f"{canary} has the change, and is now unhealthy" in shown

        (tmp_path / canary / "alive").touch()
        assert rollout("promote").returncode == 0
        wait_until(lambda: "DONE" in rollout("status").stdout, "the end of the rollout")
        taken = [name for name in fleet.names if fleet.content(name).startswith("second")]
        assert len(taken) == (2 if state == "paused" else 1)
