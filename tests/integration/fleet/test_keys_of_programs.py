"""Real agents follow a leader that has a lease, with no setting for it, while people change a password."""

from __future__ import annotations

import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from etcd_agent.config.agent_file import load
from etcd_agent.daemon.control_client import present_status
from etcd_agent.disk.locks import is_locked
from etcd_client import Client
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.limits import expiring
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until

RESOURCE = """
[resource]
name = "app"
keys = ["/app"]
[[template]]
src = "app.j2"
dest = "{host}/app.conf"
[reload]
cmd = "cat {host}/app.conf >>{host}/loaded; {folder}/reload {name} {verb}"
[health]
cmd = "! grep -f {folder}/down {host}/app.conf"
interval = "100ms"
retries = {retries}
"""
TEMPLATE = "{{ getv('/app/leader') }} {{ getv('/app/password') }}{{ getv('/app/more', '') }}\n"
PROBE = '[probe]\ncmd = "! grep -f {folder}/refused {{{{src}}}}"\n'


class Deployment:
    def __init__(self, stack, folder, *, size=2, in_group=True, verb="", retries=2, more=""):
        (folder / "hosts").mkdir()
        self.server = stack.enter_context(start_server("etcd-py", folder))
        self.fleet = fleet = stack.enter_context(AgentFleet(folder / "hosts", size, [self.server.url]))
        self.client = stack.enter_context(Client(self.server.url))
        self.lease = self.client.lease(3600).lease_id
        for name in fleet.names:
            host = fleet.folder / name
            values = {"host": host, "folder": fleet.folder, "name": name, "verb": verb, "retries": retries}
            (host / "conf.d/app.toml").write_text((RESOURCE + more).format(**values))
            (host / "templates/app.j2").write_text(TEMPLATE)
            if not in_group:
                settings = fleet.config(name).read_text()
                fleet.config(name).write_text(re.sub(r"(?s)\[rollout\].*?\n\n", "", settings))
        self.fail("down")
        self.fail("refused")
        self.lead("pg1")
        self.client.put("/app/password", "one")
        fleet.start(*fleet.names)
        self.reach(*["pg1 one"] * size)
        if in_group:
            self.settle()
            self.bake("0s")

    def ctl(self, *arguments):
        return run_ctl(self.server.url, *arguments)

    def bake(self, duration):
        options = ("--bake", duration, "--max-concurrent", "1", "--on-failure", "undo")
        assert self.ctl("group", "set", "web", *options).returncode == 0

    def lead(self, name):
        self.client.put("/app/leader", name, lease=self.lease)

    def fail(self, file, *words):
        (self.fleet.folder / "next").write_text("".join(f"{word}\n" for word in words))
        (self.fleet.folder / "next").rename(self.fleet.folder / file)

    def lines(self, file="loaded", host="h00"):
        return (self.fleet.folder / host / file).read_text().splitlines()

    def until(self, condition):
        wait_until(condition, lambda: self.ctl("rollout", "status").stdout + self.fleet.log("h00"))

    def reach(self, *contents):
        paths = [self.fleet.folder / name / "loaded" for name in self.fleet.names]
        self.until(
            lambda: all(
                path.exists() and path.read_text().endswith(f"{content}\n")
                for path, content in zip(paths, contents, strict=True)
            )
        )

    def show(self, text):
        self.until(lambda: text in self.ctl("rollout", "status").stdout + self.ctl("fleet").stdout)

    def settle(self):
        self.until(lambda: self.ctl("rollout", "status", "web", "--wait").returncode == 0)

    @contextmanager
    def writing(self, key, lease=0):
        stop = threading.Event()

        def write():
            count = 0
            while not stop.is_set():
                time.sleep(0.3)
                self.client.put(key, f" {(count := count + 1)}", lease=lease)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join(WAIT_S)


@pytest.fixture
def deploy(tmp_path):
    with ExitStack() as stack:
        yield lambda **settings: Deployment(stack, tmp_path, **settings)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_rollback_keeps_the_leader_that_came_during_the_bake(deploy, restarts):
    world = deploy(more=PROBE)
    world.bake("1h")
    world.client.put("/app/password", "two")
    world.reach("pg1 two", "pg1 one")
    if restarts:
        world.fleet.restart("h00")
    world.fail("refused", "pg1")
    world.lead("pg2")
    world.reach("pg2 two", "pg2 one")
    world.fail("down", "two")
    world.reach("pg2 one", "pg2 one")
    world.show("all hosts are in the last good state")
    world.lead("pg3")
    world.reach("pg3 one", "pg3 one")
    leaders = [line.split()[0] for line in world.lines()]
    assert leaders == sorted(leaders)


@pytest.mark.parametrize("in_group", [True, False])
def test_a_heartbeat_writes_no_file_and_a_kill_after_it_loses_nothing(deploy, in_group):
    world = deploy(size=1, in_group=in_group)
    state_dir = load(str(world.fleet.config("h00"))).state_dir

    def beat(value):
        revision = world.client.put("/app/beat", value, lease=world.lease).revision
        world.until(lambda: present_status(state_dir, WAIT_S)["resources"][0]["revision"] >= revision)

    def files():
        found = (path for path in Path(state_dir, "resources").rglob("*") if path.is_file())
        return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in found}

    beat("new")
    before = files()
    for value in ("one", "two", "two"):
        beat(value)
    assert files() == before
    world.fleet.kill("h00")
    world.lead("pg2")
    world.client.put("/app/password", "two")
    world.fleet.start("h00")
    world.reach("pg2 two")
    assert "pg1 two" not in world.lines()
    beat("three")
    world.fail("down", "wrong")
    world.client.put("/app/password", "wrong")
    world.until(lambda: world.lines()[-2:] == ["pg2 wrong", "pg2 two"])


def test_a_failover_ends_the_wait_for_health(deploy):
    world = deploy(retries=1000)
    world.bake("3s")
    world.client.put("/app/password", "two")
    world.reach("pg1 two", "pg1 one")
    world.fail("down", "pg1")
    world.show("the service fails at present")
    world.lead("pg2")
    world.reach("pg2 two", "pg2 two")
    assert world.lines() == ["pg1 one", "pg1 two", "pg2 two"]


@pytest.mark.parametrize("more", ["", PROBE], ids=["health", "probe"])
def test_an_outage_is_not_blamed_on_the_change(deploy, more):
    world = deploy(more=more)
    world.bake("1h")
    with world.writing("/app/heartbeat", world.lease):
        world.client.put("/app/password", "two")
        world.reach("pg1 two", "pg1 one")
        world.fail("refused", "pg1")
        world.fail("down", "pg1")
        world.show("fails with the old value too")
        world.bake("0s")
        assert world.lines(host="h01") == ["pg1 one"]
        world.lead("pg2")
        world.reach("pg2 two", "pg2 two")
        world.settle()
    assert world.lines().count("pg1 two") == 1


@pytest.mark.parametrize("in_group", [True, False])
def test_a_leader_that_fails_stays_and_is_reported(deploy, in_group):
    world = deploy(size=1, in_group=in_group)
    world.fail("down", "pg2")
    world.lead("pg2")
    world.show("fails its health check with the present urgent keys")
    world.fail("down")
    world.show("APPLIED")
    world.lead("BAD")
    world.show("urgent keys never go back")
    world.lead("pg3")
    world.reach("pg3 one")
    assert [line for line in world.lines() if "BAD" not in line] == ["pg1 one", "pg2 one", "pg3 one"]


@pytest.mark.parametrize("in_group", [True, False])
@pytest.mark.parametrize(("check", "state"), [("down", "ROLLED_BACK"), ("refused", "WAITING_PROBE")])
def test_a_stopped_value_neither_stops_a_failover_nor_returns_with_it(deploy, in_group, check, state):
    world = deploy(size=1, in_group=in_group, more=PROBE)
    world.fail(check, "typo")
    world.client.put("/app/password", "typo")
    world.show(state)
    before = world.lines()
    for leader in ("pg2", "pg3"):
        world.lead(leader)
        world.reach(f"{leader} one")
        world.show(state)
    world.client.put("/app/password", "two")
    world.reach("pg3 two")
    assert world.lines() == [*before, "pg2 one", "pg3 one", "pg3 two"]


@pytest.mark.parametrize("in_group", [True, False])
def test_a_rollback_by_hand_takes_back_the_setting_and_not_the_failover(deploy, in_group):
    world = deploy(size=1, in_group=in_group)
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    world.lead("pg2")
    world.reach("pg2 two")
    assert world.fleet.run("h00", "apply", "app").returncode == 0
    world.fleet.restart("h00")
    world.until(
        lambda: world.fleet.log("h00").count("ready") > 1 and world.fleet.run("h00", "status").returncode == 0
    )
    with ThreadPoolExecutor() as pool:  # A key changes before any pass has seen the hold.
        (world.fleet.hold / "h00").touch()
        pool.submit(world.fleet.run, "h00", "rollback", "app")
        world.reach("pg2 one")
        world.client.put("/app/heartbeat", "1", lease=world.lease)
        (world.fleet.hold / "h00").unlink()
    for leader in ("pg3", "pg4"):
        world.lead(leader)
        world.reach(f"{leader} one")
    assert world.lines() == ["pg1 one", "pg1 two", "pg2 two", "pg2 one", "pg3 one", "pg4 one"]


def test_a_rollback_by_hand_outlasts_failovers_if_its_writes_are_not_recorded(deploy):
    """For a resource without parts, 0.6.0 has recorded only the version."""
    world = deploy(size=1)
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    assert world.fleet.run("h00", "rollback", "app").returncode == 0
    world.show("lacks the change")
    (record,) = world.fleet.folder.glob("h00/**/held.json")
    record.unlink()
    world.lead("pg2")
    world.reach("pg2 one")
    world.show("ROLLED_BACK")
    world.fleet.restart("h00", signal.SIGTERM)
    world.lead("pg3")
    world.until(lambda: world.lines()[-1].startswith("pg3"))
    assert [line for line in world.lines() if "two" in line] == ["pg1 two"]


def test_a_put_after_a_rollback_by_hand_says_only_that_the_write_stays_behind(deploy):
    world = deploy()
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    assert world.fleet.run("h01", "rollback", "app").returncode == 0
    world.show("lacks the change")
    # The warning comes from the report, which names the write only after the next pass.
    world.until(lambda: b"/app/password" in world.client.get("/_agents/status/h01/app").value)
    world.client.put("/_agents/rollout/web/failed/other/h00", "{}")
    warnings = world.ctl("put", "/app/more", " more").stderr
    assert "Writes to other keys go on without it" in warnings and "out again" not in warnings


@pytest.mark.parametrize("change", [("put", "/app/more", " wrong"), ("del", "/app/more")])
def test_a_rollback_by_hand_brings_no_undone_write_back(deploy, change):
    world = deploy(size=1)
    for words in (("put", "/app/more", " right"), change):
        assert world.ctl(*words, "--wait").returncode == 0
    assert world.ctl("rollout", "undo", "web", "--yes", "--no-keys").returncode == 0
    world.until(lambda: "held" in world.fleet.run("h00", "status").stdout)
    refused = world.fleet.run("h00", "rollback", "app")
    assert refused.returncode and "--to" in refused.stderr and world.lines()[-1] == "pg1 one right"
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    assert world.fleet.run("h00", "rollback", "app").returncode == 0 and world.lines()[-1] == "pg1 one right"


def test_a_rollback_by_hand_holds_beside_a_write_that_the_group_has_stopped(deploy):
    world = deploy(size=1, retries=0)
    world.fail("down", "bad")
    assert world.ctl("put", "/app/more", " bad", "--wait").returncode != 0
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    assert world.fleet.run("h00", "rollback", "app").returncode == 0
    assert world.ctl("put", "/app/more", " good", "--wait").returncode == 0
    assert world.lines()[-3:] == ["pg1 two", "pg1 one", "pg1 one good"]
    assert world.ctl("rollout", "status").returncode != 0


@pytest.mark.parametrize("in_group", [True, False])
@pytest.mark.parametrize("is_leased", [False, True])
def test_a_rollback_by_hand_outlasts_a_deletion(deploy, in_group, is_leased):
    """A deletion leaves the newest revision of the keys as it is."""
    world = deploy(size=1, in_group=in_group)
    world.client.put("/app/more", " more", lease=world.lease * is_leased)
    world.reach("pg1 one more")
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    assert world.fleet.run("h00", "rollback", "app").returncode == 0
    world.client.delete("/app/more")
    world.reach("pg1 one")
    world.lead("pg2")
    world.reach("pg2 one")
    assert world.lines()[-3:] == ["pg1 one more", "pg1 one", "pg2 one"]

    def names_only_the_password():
        said = world.ctl("rollout", "status").stdout + world.ctl("fleet").stdout
        return "/app/password" in said and "held (/app/more" not in said

    world.until(names_only_the_password)  # The agent writes its report a moment after the reload.


def test_hosts_restart_in_turn_for_a_replica_and_at_once_for_a_leader(deploy):
    world = deploy(verb="restart", more=PROBE)
    holds = [world.fleet.hold / name for name in world.fleet.names]
    world.ctl("rollout", "halt", "web")
    for hold in holds:
        hold.touch()
    world.client.put("/app/more", " replica", lease=world.lease)
    world.show("WAITING_SLOT")
    for hold in holds:
        hold.unlink()
    world.reach("pg1 one replica", "pg1 one replica")
    world.until(lambda: world.ctl("fleet").stdout.count("APPLIED  ") == 2)
    assert world.fleet.most_at_once() == 1
    for hold in holds:
        hold.touch()
    world.lead("pg2")
    world.until(lambda: world.fleet.most_at_once() == 2)


def test_a_heartbeat_lets_no_repair_skip_its_slot(deploy):
    world = deploy()
    for name in world.fleet.names:
        (world.fleet.hold / name).touch()
        (world.fleet.folder / name / "app.conf").write_text("edited")
    world.client.put("/app/heartbeat", "1", lease=world.lease)
    world.show("WAITING_SLOT")
    for name in world.fleet.names:
        (world.fleet.hold / name).unlink()
    world.until(lambda: set(map(world.fleet.content, world.fleet.names)) == {"pg1 one\n"})
    world.settle()
    assert world.fleet.most_at_once() == 1


def test_a_waiting_change_is_not_checked_again_for_each_leader(deploy):
    world = deploy(size=1, more='[check]\ncmd = "cat {{{{src}}}} >>{host}/checked"\n')
    world.ctl("rollout", "halt", "web")
    world.client.put("/app/password", "two")
    world.until(lambda: "halted by" in world.fleet.log("h00"))
    for leader in ("pg2", "pg3", "pg4"):
        world.lead(leader)
        world.reach(f"{leader} one")
    world.ctl("rollout", "resume", "web")
    world.reach("pg4 two")
    assert "pg3 two" not in world.lines("checked") and "pg4 two" in world.lines("checked")


def test_an_undo_during_a_halt_outlasts_a_failover(deploy):
    world = deploy(size=1, more=PROBE)
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    world.ctl("rollout", "halt", "web")
    world.fail("refused", "pg1")
    assert world.ctl("rollout", "undo", "web", "--yes", "--keys").returncode == 0
    world.show("DONE")
    world.lead("pg2")
    world.reach("pg2 one")


def test_a_heartbeat_does_not_end_a_rollback_of_the_first_files(deploy):
    world = deploy(size=1)
    world.fleet.run("h00", "rollback", "app")
    for count in range(3):
        world.client.put("/app/heartbeat", str(count), lease=world.lease)
        assert world.fleet.run("h00", "apply", "app").returncode == 5
    assert world.fleet.content("h00") == ""


def test_heartbeats_cause_neither_probes_nor_writes_while_a_typo_waits(deploy):
    world = deploy(more=PROBE.replace('"!', '"cat {{{{src}}}} >>{host}/probed; !'))
    world.fail("refused", "typo")
    world.client.put("/app/password", "typo")
    world.show("WAITING_PROBE")
    probes, began, revisions = len(world.lines("probed")), time.monotonic(), []
    for count in range(40):
        revisions.append(world.client.put("/app/heartbeat", str(count), lease=world.lease).revision)
        time.sleep(0.2)
    assert len(world.lines("probed")) - probes <= 3 + (time.monotonic() - began) / 2
    assert revisions[-1] - revisions[20] <= 19 + 6
    assert world.fleet.log("h01").count("app: waiting") < 15
    world.fail("refused")
    with world.writing("/app/heartbeat", world.lease):
        world.reach("pg1 typo", "pg1 typo")


def test_a_wait_shows_the_warnings_of_the_hosts(deploy):
    world = deploy(size=1, more=PROBE)
    world.fail("refused", "pg")
    world.lead("pg2")
    world.until(
        lambda: "1 host: app: the probe fails" in world.ctl("rollout", "status", "web", "--wait").stderr
    )


def test_one_setting_gives_the_stages_back(deploy):
    world = deploy(more="[rollout]\nauto_urgent = false\n")
    world.fail("down", "pg2")
    world.lead("pg2")
    world.show("all hosts are in the last good state")
    assert (world.lines(), world.lines(host="h01")) == (["pg1 one", "pg2 one", "pg1 one"], ["pg1 one"])


@pytest.mark.parametrize("has_lease", [False, True])
def test_changes_have_their_results_while_a_program_keeps_changing_the_file(deploy, has_lease):
    world = deploy()
    world.bake("2s")
    world.fail("down", "typo")
    with world.writing("/app/more", world.lease if has_lease else 0):
        waited = world.ctl("put", "/app/password", "two", "--wait")
        assert waited.returncode == 0, waited.stdout
        assert all(" two" in world.fleet.content(name) for name in world.fleet.names)
        world.client.put("/app/password", "typo")
        world.show("all hosts are in the last good state" if has_lease else "rolled it back")
        assert world.ctl("rollout", "undo", "web", "--yes", "--keys").returncode == 0
        assert world.client.get("/app/password").value == b"two"
        assert world.ctl("put", "/app/password", "three", "--wait").returncode == 0
    assert "typo" not in "".join(world.lines(host="h01"))


@pytest.mark.parametrize("in_group", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_another_leased_value_corrects_a_stopped_leased_write(deploy, in_group, restarts):
    world = deploy(size=1, in_group=in_group)
    world.fail("down", "typo")
    for typo in ("typo", "second typo"):
        world.client.put("/app/password", typo, lease=world.lease)
        world.until(lambda loaded=[f"pg1 {typo}", "pg1 one"]: world.lines()[-2:] == loaded)
        world.show("ROLLED_BACK")
    world.lead("pg2")
    world.reach("pg2 one")
    if restarts:
        world.fleet.restart("h00", signal.SIGTERM)
    assert world.ctl("put", "/app/password", "two", "--lease", f"{world.lease:x}", "--wait").returncode == 0
    assert world.lines()[-1] == "pg2 two"
    assert [line for line in world.lines() if "typo" in line] == ["pg1 typo", "pg1 second typo"]


@pytest.mark.parametrize("is_undone", [False, True])
def test_a_setting_outlasts_the_lease_of_a_stopped_write(deploy, is_undone):
    world = deploy(size=1)
    world.fail("down", "typo")
    lease = world.client.lease(3600)
    world.client.put("/app/password", "typo", lease=lease.lease_id)
    world.show("ROLLED_BACK")
    if is_undone:
        assert world.ctl("rollout", "undo", "web", "--yes", "--keys").returncode == 0
    lease.revoke()
    world.client.put("/app/more", " and more")
    world.reach("pg1 one and more")
    assert (world.client.get("/app/password") is not None) == is_undone
    assert world.ctl("put", "/app/password", "two", "--wait").returncode == 0
    world.reach("pg1 two and more")


@pytest.mark.parametrize("in_group", [False, True])
def test_a_wait_ends_at_once_beside_a_stopped_write(deploy, in_group):
    def put(*arguments):
        return world.ctl("put", *arguments, "--wait", "--timeout", f"{expiring(10)}s")

    world = deploy(size=1, in_group=in_group)
    world.fail("down", "typo")
    world.client.put("/app/password", "typo")
    world.show("is held (/app/password)")
    leased = put("/app/leader", "pg2", "--lease", f"{world.lease:x}")
    assert leased.returncode == 0 and world.lines()[-1] == "pg2 one", leased.stdout
    assert leased.stderr.count("Warning") == 1 and "go on without it" in leased.stderr
    again = put("/app/password", "typo")
    assert again.returncode == 8 and "is held (/app/password)" in again.stdout, again.stdout
    assert "\nnext: etcd-pyctl " in again.stdout and world.lines().count("pg2 typo") == 0
    assert world.ctl("doctor").stdout.count("unhealthy") == 1


@pytest.mark.parametrize("is_down", [False, True])
def test_a_rolled_back_value_outlasts_a_resume_between_failovers(deploy, is_down):
    world = deploy(size=1, retries=0)
    assert world.ctl("group", "set", "web", "--on-failure", "halt").returncode == 0
    world.fail("down", "two")
    world.client.put("/app/password", "two")
    world.show("halted")
    if is_down:
        world.fleet.kill("h00")
    world.lead("pg2")
    if is_down:
        world.fleet.start("h00")
    world.reach("pg2 one")
    assert "stays halted" in world.ctl("rollout", "resume", "web").stderr
    world.lead("pg3")
    world.reach("pg3 one")
    world.show("halted")
    world.lead("pg4")
    world.reach("pg4 one")
    assert [line for line in world.lines() if "two" in line] == ["pg1 two"]


@pytest.mark.parametrize("write", [("/app/more", " more", "--retry"), ("/app/password", "two")])
def test_no_status_says_that_the_last_good_value_runs_while_a_host_tries_another(deploy, write):
    world = deploy(size=1, in_group=False, retries=0)
    world.fail("down", "bad")
    world.client.put("/app/password", "bad")
    world.show("ROLLED_BACK")
    (world.fleet.hold / "h00").touch()
    assert world.ctl("put", *write).returncode == 0
    world.show("APPLYING")
    assert "stays in use" not in world.fleet.run("h00", "status").stdout
    (world.fleet.hold / "h00").unlink()
    world.show("APPLIED" if "two" in write else "ROLLED_BACK")


def test_once_says_why_it_fails_after_it_has_applied_other_writes(deploy):
    world = deploy(size=1, in_group=False, retries=0)
    world.fail("down", "two")
    world.client.put("/app/password", "two")
    world.until(
        lambda: world.lines()[-2:] == ["pg1 two", "pg1 one"] and "rolled back" in world.fleet.log("h00")
    )
    world.fleet.kill("h00")
    world.until(lambda: not is_locked(str(world.fleet.folder / "h00" / "state")))
    world.lead("pg2")
    done = world.fleet.run("h00", "once")
    assert (done.returncode, world.fleet.content("h00")) == (5, "pg2 one\n")
    assert re.search(r"(?m)^app: .* held.*unhealthy", done.stderr)
