"""The service follows valid keys without a person, and APPLIED is reported only while it does."""

from __future__ import annotations

import pickle
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_agent import warn
from etcd_agent.apply.files.plan import vanished
from etcd_agent.daemon.control import Order
from etcd_agent.errors import CheckError, GuardError, ReloadError
from etcd_agent.fleet.report import document_of
from etcd_agent.fleet.report_pace import is_news
from etcd_agent.hooks.specs import Adapted, hookimpl
from etcd_agent.model.results import (
    APPLIED,
    HELD,
    RESUMED,
    ROLLED_BACK,
    UNCHANGED,
    Applied,
    Entry,
    PassOutcome,
    Problem,
    Snapshot,
    State,
)
from etcd_agent.model.settings import Resource
from tests.unit.agent.live import LiveAgent, MemoryStore, metrics_of, running, with_metrics
from tests.unit.agent.support import KEY, Host, Service, configure, load_config, make_applier, snapshot
from tests.waiting import WAIT_S, wait_until

FAST = '[backend.retry]\nbackoff = "10ms"\nmax_backoff = "40ms"\n'


class Daemon:
    """A service that can be stopped; ``BAD`` fails its reload, ``KILL`` stops it.

    ``is_quiet``: its reload succeeds while it is stopped, as that of a unit. ``script``: whether it runs at
    each of the next reloads.
    """

    def __init__(self, *, is_quiet: bool = False) -> None:
        self.is_quiet = is_quiet
        self.runs = True
        self.script: list[bool] = []
        self.loaded = ""

    @hookimpl
    def agent_reload(self, applied: Applied) -> str:
        self.runs = self.script.pop(0) if self.script else self.runs
        text = "".join(Path(path).read_text() for path in applied.files)
        if "BAD" in text or not (self.runs or self.is_quiet):
            raise ReloadError("cannot reload")
        self.loaded, self.runs = text, self.runs and "KILL" not in text
        return "reloaded"

    @hookimpl
    def agent_health(self) -> Problem | None:
        return Problem("no answer") if self.is_quiet and not self.runs else None


def host_with(folder: Path, daemon: Daemon, extra: str = "") -> Host:
    host = Host(folder, configure(folder, extra))
    host.applier, host.executor = make_applier(host.config, daemon)
    assert host.apply("old") == APPLIED
    return host


def attempt(host: Host, value: str) -> PassOutcome:
    return host.applier.run(host.resource, snapshot({KEY: value}, 50))


def order(live: LiveAgent, kind: str) -> int:
    given = Order(kind, "app")
    live.agent.give(given)
    return int(given.answer.get(timeout=WAIT_S)["exit_status"])


def test_a_change_waits_for_a_service_whose_reload_fails(tmp_path: Path) -> None:
    daemon = Daemon()
    host = host_with(tmp_path, daemon)
    daemon.runs = False
    outcome = attempt(host, "new")
    assert (outcome.kind, outcome.blameless) == (ROLLED_BACK, False), "it may have been healthy before"
    for _ in range(7):
        outcome = attempt(host, "new")
        assert (outcome.kind, outcome.retry) == (HELD, True)
    assert [each.number for each in host.applier.history(host.resource)] == [1], "attempts save nothing"
    daemon.runs = True
    assert [attempt(host, "new").kind for _ in range(2)] == [RESUMED, APPLIED] and daemon.loaded == "new\n"


def test_a_service_that_stops_during_the_apply(tmp_path: Path) -> None:
    daemon = Daemon(is_quiet=True)
    host = host_with(tmp_path, daemon)
    daemon.script = [False]
    outcome = attempt(host, "new")
    assert (outcome.kind, outcome.retry, outcome.blameless) == (ROLLED_BACK, True, False)
    assert attempt(host, "new").findings.unhealthy and host.text == "new\n", "the old files are no cure"
    daemon.runs = True
    outcome = attempt(host, "new")
    assert (outcome.kind, outcome.findings.unhealthy) == (UNCHANGED, "")


def test_bad_content_is_held_once_the_old_files_work(tmp_path: Path) -> None:
    daemon = Daemon()
    host = host_with(tmp_path, daemon)
    daemon.runs = False
    assert attempt(host, "BAD").retry
    daemon.runs = True
    assert attempt(host, "BAD").kind == RESUMED
    assert not attempt(host, "BAD").retry
    assert attempt(host, "BAD").kind == HELD


def test_the_bad_files_of_another_resource_do_not_get_valid_ones_held(tmp_path: Path) -> None:
    """Both are swapped in; the valid one fails, and its old files work because the other has gone back."""
    resource = (
        '[resource]\nkeys = ["/{0}"]\n[[template]]\ncontents = \'{{{{ getv("/{0}") }}}}\'\ndest = "{1}/{0}"\n'
    )
    config = load_config(tmp_path, {name: resource.format(name, tmp_path) for name in "ab"}, {})
    good, bad = (replace(each, plugins={"service": {}}) for each in config.resources)
    steps: list[Callable[[], object]] = []

    class Shared(Service):
        @hookimpl
        def agent_health(self, resource: Resource) -> Problem | None:  # type: ignore[override]
            if resource is good and steps and (tmp_path / "a").read_text() == "new":
                steps.pop()()
                return Problem("sick from the files of b")
            return super().agent_health(Applied(0, (), ()))

    applier, _ = make_applier(config, Shared())
    good, bad = (replace(each, health=replace(each.health, retries=0)) for each in (good, bad))
    for each in (good, bad):
        applier.run(each, snapshot({f"/{each.name}": "old"}))
    steps.append(lambda: applier.run(bad, snapshot({"/b": "SICK"}, 11)))
    assert applier.run(good, snapshot({"/a": "new"}, 11)).retry
    assert applier.run(good, snapshot({"/a": "new"}, 11)).kind == APPLIED


def test_files_that_were_restored_without_a_reload_get_it_when_the_keys_return(tmp_path: Path) -> None:
    host = Host(tmp_path, configure(tmp_path, "[rollback]\nreload = false"))
    host.apply("one")
    assert (host.apply("SICK"), host.again("SICK")) == (ROLLED_BACK, HELD)
    assert host.apply("one") == RESUMED and list(host.service.running.values()) == [b"one\n"]


@pytest.mark.parametrize("head", ["", '[commands]\non_error = "exit"\n'])
def test_the_agent_follows_when_the_service_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, head: str
) -> None:
    daemon, store = Daemon(), MemoryStore()
    daemon.runs = False
    store.put({KEY: "new"})
    with running(monkeypatch, configure(tmp_path, head=FAST + head), store, daemon) as live:
        live.wait(state=State.ROLLED_BACK, passes=lambda passes: passes >= 3)
        daemon.runs = True
        live.wait(state=State.APPLIED, reload_pending=False)
        assert daemon.loaded == "new\n"
    assert (tmp_path / "state/audit.jsonl").read_text().count("rolled_back") <= 2, "repeats are left out"


def test_an_operators_rollback_is_reported_and_holds_the_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The change is a deletion, after which the newest key is older than those of the generation."""
    config, store = with_metrics(configure(tmp_path, head=FAST)), MemoryStore()
    (tmp_path / "templates/a.j2").write_text('{{ getv("/value/extra", "none") }}')
    store.put({KEY: "1"})
    store.put({f"{KEY}/extra": "extra"})
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED)
        store.put({f"{KEY}/extra": None})
        passes = live.wait(state=State.APPLIED, revision=store.revision).passes
        assert order(live, "rollback") == 0
        status = live.wait(passes=lambda number: number > passes)
        assert status.state is State.ROLLED_BACK and "by hand" in status.error
        assert 'etcd_agent_resources{state="applied"} 0.0' in metrics_of(config)
    with running(monkeypatch, config, store) as live:
        assert live.wait(passes=1).state is State.ROLLED_BACK and (tmp_path / "a.conf").read_text() == "extra"
        store.put({KEY: "2"})
        status = live.wait(revision=store.revision, state=State.ROLLED_BACK)
        assert status.other_parts is State.APPLIED and (tmp_path / "a.conf").read_text() == "extra"
        store.put({f"{KEY}/extra": "other"})
        live.wait(state=State.APPLIED)


def test_the_state_is_unknown_while_the_keys_cannot_be_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = MemoryStore()
    store.revision = 100
    store.put({KEY: "new"})
    with running(monkeypatch, configure(tmp_path, head=FAST), store) as live:
        live.wait(state=State.APPLIED)
        store.restore({KEY: "old"}, 50)
        live.wait(state=State.UNKNOWN)
        order(live, "accept-cluster")
        live.wait(state=State.APPLIED, revision=50)


@pytest.mark.parametrize("reason", ["noop", "trigger /go"])
def test_keys_that_wait_on_purpose_are_pending(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    config, store = configure(tmp_path), MemoryStore()
    Host(tmp_path, config).applier.run(config.resources[0], snapshot({KEY: "old"}, 1))
    triggered = replace(config.resources[0], keys=("/value", "/go"), trigger="/go")
    config = replace(config, noop=True) if reason == "noop" else replace(config, resources=(triggered,))
    store.put({KEY: "new"})
    with running(monkeypatch, config, store) as live:
        status = live.wait(passes=1)
        assert (status.state, status.waiting) == (State.PENDING, reason)


def test_a_repair_is_not_reported_as_applied_before_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_reload = threading.Event()

    class Slow:
        @hookimpl
        def agent_reload(self) -> str:
            may_reload.wait(WAIT_S)
            return "reloaded"

    store = MemoryStore()
    store.put({KEY: "one"})
    may_reload.set()
    with running(monkeypatch, configure(tmp_path), store, Slow()) as live:
        live.wait(state=State.APPLIED)
        may_reload.clear()
        (tmp_path / "a.conf").write_text("by hand")
        live.agent.give(Order("apply", "app"))
        live.wait(state=State.APPLYING)
        may_reload.set()
        live.wait(state=State.APPLIED)


def test_warnings_are_shown_and_checked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    warnings = ["db does not resolve"]

    class Resolver:
        @hookimpl
        def agent_adapt(self) -> Adapted:
            return Adapted({}, tuple(warnings))

    store = MemoryStore()
    store.put({KEY: "one"})
    with running(monkeypatch, configure(tmp_path, head=FAST), store, Resolver()) as live:
        warned = live.wait(state=State.APPLIED, warnings=tuple(warnings), passes=lambda passes: passes > 2)
        warnings.clear()
        wait_until(lambda: not live.status().warnings)
    assert caplog.text.count("app: db does not resolve") == 1
    before, after = (document_of(each, sensitive=False) for each in (warned, replace(warned, warnings=())))
    assert before["warnings"] == ["db does not resolve"] and is_news(before, after)


@pytest.mark.parametrize(
    ("kept", "new", "is_refused"), [(0, 10, False), (0, 5, False), (0, 4, True), (2, 3, False), (4, 0, True)]
)
def test_the_guard_counts_the_net_loss(kept: int, new: int, is_refused: bool) -> None:
    known = [f"/blue/{number}" for number in range(10)]
    keys = dict.fromkeys([*known[:kept], *(f"/green/{number}" for number in range(new))], "")
    assert bool(vanished(dict.fromkeys(known, 1), snapshot(keys), 0.5, lambda gone: ())) == is_refused


def test_keys_with_a_lease_may_expire_but_hide_no_loss(tmp_path: Path) -> None:
    config = configure(tmp_path)

    def run(revision: int, lasting: int, leased: range) -> str:
        entries = {f"{KEY}/{number}": Entry(b"", 1) for number in range(lasting)}
        entries |= {f"{KEY}/backend{number}": Entry(b"", 1, leased=True) for number in leased}
        keys = Snapshot(7, revision, {KEY: Entry(b"%d" % revision, revision), **entries})
        assert pickle.loads(pickle.dumps(keys)) == keys
        return make_applier(config, Service())[0].run(config.resources[0], keys).kind

    assert run(1, 8, range(20)) == run(2, 8, range(1)) == APPLIED
    with pytest.raises(GuardError, match="8 of 9 keys vanished"):
        run(3, 0, range(20))


def with_backends(revision: int, names: str) -> Snapshot:
    entries = {f"{KEY}/{name}": Entry(b"", revision, leased=True) for name in names}
    return Snapshot(7, revision, {KEY: Entry(b"%d" % revision, revision), **entries})


def test_keys_that_went_before_a_rollback_are_not_lost_again(tmp_path: Path) -> None:
    host = Host(tmp_path, configure(tmp_path))
    for keys in (with_backends(1, "abcde"), with_backends(2, "fghij"), with_backends(2, "fghij")):
        host.applier.run(host.resource, keys)
    host.applier.roll_back(host.resource, None, keys)
    assert host.applier.run(host.resource, keys).kind == HELD
    assert host.applier.run(host.resource, with_backends(3, "fg")).kind == APPLIED


def test_keys_may_expire_while_their_files_wait_for_the_reload(tmp_path: Path) -> None:
    host = Host(tmp_path, configure(tmp_path))
    host.applier.run(host.resource, with_backends(1, ""))
    host.applier.run(host.resource, with_backends(2, "abcde"), defer=True)
    host.executor.state(host.resource).note_leased(with_backends(3, ""))  # a pass whose new files are refused
    host.executor.begin(host.resource).finish_pending()
    assert host.applier.run(host.resource, with_backends(4, "")).kind == APPLIED


def test_once_holds_content_that_stops_the_service_the_second_time(tmp_path: Path) -> None:
    daemon = Daemon(is_quiet=True)
    host = host_with(tmp_path, daemon)
    for retry in (True, False):
        daemon.runs = True
        host.applier, _ = make_applier(host.config, daemon)
        assert attempt(host, "KILL").retry == retry
    daemon.runs = True
    assert attempt(host, "KILL").kind == HELD and daemon.runs


def test_the_warnings_of_a_function_reach_the_outcome(tmp_path: Path) -> None:
    class Skipping(Service):
        @hookimpl
        def agent_register_functions(self, register: Callable[..., None]) -> None:
            register("skip", lambda view: warn("a key is left out") or "")

    resource = f'[resource]\nkeys = ["/app"]\n[[template]]\nsrc = "t"\ndest = "{tmp_path}/a"\n'
    config = load_config(tmp_path, {"app": resource}, {"t": "a{{ skip() }}{{ skip() }}"})
    applier, _ = make_applier(config, Skipping())
    for _ in range(2):
        assert applier.run(config.resources[0], snapshot({KEY: ""})).findings.warnings == (
            "a key is left out",
        )


@pytest.mark.parametrize("form", ["confd", "own", "variable"])
@pytest.mark.parametrize("folder", ["nginx", "my 配置"])
def test_a_check_finds_the_neighbours_of_the_destination(tmp_path: Path, form: str, folder: str) -> None:
    (tmp_path / folder / "conf.d").mkdir(parents=True)
    for name in ("mime.types", "conf.d/site", "../common"):
        (tmp_path / folder / name).write_text(name)
    src = "$AGENT_SRC" if form == "variable" else "{{.src}}"
    command = f"'cd $(dirname {src}) && cat $(cat main) || {{ echo in {src}; false; }}'"
    template = f'src = "t"\ndest = "{tmp_path}/{folder}/main"\n'
    text = f'[resource]\nkeys = ["/app"]\n[[template]]\n{template}[check]\ncmd = {command}'
    text = f'[template]\n{template}keys = ["/app"]\ncheck_cmd = {command}' if form == "confd" else text
    host = Host(tmp_path, load_config(tmp_path, {"app": text}, {"t": '{{ getv("/app/value") }}'}))
    assert host.apply("mime.types") == host.apply("conf.d/* ../common") == APPLIED
    with pytest.raises(CheckError, match=f"missing.* in {tmp_path}/{folder}/main$"):
        host.apply("missing")
    assert sorted(path.name for path in (tmp_path / folder).iterdir()) == ["conf.d", "main", "mime.types"]
    left = tmp_path / "state/resources/app/overlay"
    left.mkdir()
    (left / "link").symlink_to(tmp_path / folder)  # as after a kill during the check
    host.again("conf.d/* ../common")
    assert not left.exists() and (tmp_path / folder / "conf.d/site").exists()
