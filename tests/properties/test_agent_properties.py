"""Properties of the agent's pure functions, compared with simple models: any input leads to a result or to an
error of one type, plans are complete, and no change is lost."""

from __future__ import annotations

import json
import os
import re
import shlex
from pathlib import Path

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcd_agent.apply.files.plan import diff, make_plan
from etcd_agent.config.agent_file import load
from etcd_agent.config.resource_file import load_resource
from etcd_agent.config.toml_table import locate
from etcd_agent.daemon.scheduler import NEVER, Pacer, Scheduler
from etcd_agent.daemon.systemd import Notifier
from etcd_agent.disk.manifest import Content, FileRecord, Manifest
from etcd_agent.errors import AgentError, CheckError, ConfigError, GuardError
from etcd_agent.model.results import (
    APPLIED,
    ROLLED_BACK,
    Entry,
    FileState,
    PassOutcome,
    RenderedFile,
    Snapshot,
)
from etcd_agent.model.settings import Reload, Resource, Retry, Safety, Template, Wait, minimal_ranges
from etcd_agent.process.commands import expanded, uses
from etcd_agent.store.keyspace import Mirror, View

SEGMENTS = st.sampled_from(["a", "b", "ab", "c", "x y", "é"])
KEYS = st.lists(SEGMENTS, min_size=1, max_size=4).map(lambda parts: "/" + "/".join(parts))
NAMES = [
    "resource",
    "template",
    "check",
    "reload",
    "health",
    "src",
    "dest",
    "keys",
    "mode",
    "cmd",
    "name",
    "prefix",
]
SCALARS = st.one_of(
    st.integers(-1, 10**10),
    st.booleans(),
    st.floats(allow_nan=False),
    st.text(max_size=8),
    st.sampled_from(["1s", "/a"]),
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=3),
)


def toml_line(item: tuple[str, object]) -> str:
    return f"{item[0]} = {json.dumps(item[1])}"


LINES = st.one_of(
    st.tuples(st.sampled_from(NAMES), VALUES).map(toml_line),
    st.sampled_from(NAMES).map(lambda name: f"[{name}]"),
    st.sampled_from(NAMES).map(lambda name: f"[[{name}]]"),
    st.text(max_size=20),
)


@settings(max_examples=300, suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(lines=st.lists(LINES, max_size=12))
def test_any_file_is_a_configuration_or_one_line(tmp_path: Path, lines: list[str]) -> None:
    path = tmp_path / "x.toml"
    path.write_text("\n".join(lines), encoding="utf-8", errors="replace")
    for read in (load, load_resource):
        try:
            read(str(path))
        except ConfigError as error:
            assert str(error).startswith(str(path))


@given(text=st.text(max_size=80), path=st.lists(st.sampled_from(NAMES) | st.integers(0, 3), max_size=4))
def test_locate_never_fails(text: str, path: list[str | int]) -> None:
    found = locate(text, tuple(path))
    assert found is None or found[0] >= 1 <= found[1]


STATES = st.builds(
    FileState,
    content=st.sampled_from([b"", b"a\n", b"b\n", b"\xff"]),
    mode=st.sampled_from([0o600, 0o644]),
    uid=st.integers(0, 2),
    gid=st.integers(0, 2),
)
DESTINATIONS = [f"/etc/x/{name}" for name in "abcdef"]
RENDERED = st.builds(
    RenderedFile,
    dest=st.sampled_from(DESTINATIONS),
    content=st.sampled_from([b"", b"a\n", b"b\n"]),
    mode=st.sampled_from([None, 0o600, 0o640]),
    uid=st.sampled_from([None, 1]),
    gid=st.none(),
    template=st.integers(0, 1),
)


@given(
    files=st.lists(RENDERED, max_size=6, unique_by=lambda file: file.dest),
    disk=st.dictionaries(st.sampled_from(DESTINATIONS), STATES),
    owned=st.dictionaries(st.sampled_from(DESTINATIONS), st.integers(0, 3)),
    refuse_empty=st.booleans(),
)
def test_a_plan_carried_out_leaves_nothing_to_plan(
    files: list[RenderedFile], disk: dict[str, FileState], owned: dict[str, int], refuse_empty: bool
) -> None:
    resource = Resource(
        "r", "f", "", ("/a",), (Template("a", "/a"), Template("b", "/b", for_each="/*", prune=True))
    )
    records = {dest: FileRecord("", 0, 0, 0, template) for dest, template in owned.items()}
    manifest = Manifest("r", Content(files=records))
    safety = Safety(refuse_empty=refuse_empty)
    everything = {dest: disk.get(dest) for dest in DESTINATIONS}
    before = dict(everything)
    snapshot = Snapshot(1, 5, {})
    try:
        plan = make_plan(resource, snapshot, files, everything, manifest, safety=safety)
    except GuardError:
        assert refuse_empty and any(
            not file.content and (old := disk.get(file.dest)) and old.content.strip() for file in files
        )
        return
    assert everything == before, "planning is pure"
    diff(plan)
    for action in plan.actions:
        assert action.before == everything[action.dest] != action.after
        everything[action.dest] = action.after
    wanted = {file.dest: file for file in files}
    for dest, state in everything.items():
        if dest in wanted:
            assert state is not None and state.content == wanted[dest].content
            assert wanted[dest].mode in (None, state.mode) and wanted[dest].uid in (None, state.uid)
        elif owned.get(dest) != 1:
            assert state == before[dest], "a file that no pruning template has written is unchanged"
    again = make_plan(resource, snapshot, files, everything, Manifest("r", plan.target), safety=safety)
    assert not again.actions and again.empty
    assert again.target == plan.target


@given(
    tree=st.dictionaries(KEYS, st.text(max_size=3)), watched=st.lists(KEYS, min_size=1, max_size=3), top=KEYS
)
def test_ls_and_lsdir_against_a_model(tree: dict[str, str], watched: list[str], top: str) -> None:
    resource = Resource("r", "f", "/p", tuple(watched), ())
    entries = {f"/p{key}": Entry(value.encode(), 1) for key, value in tree.items()}
    view = View(resource, Snapshot(1, 1, entries))
    seen = [key for key in tree if any(key == each or key.startswith(each + "/") for each in watched)]
    assert view.keys() == sorted(seen)
    for each in watched:
        below = [key[len(each) + 1 :].split("/") for key in seen if key.startswith(each + "/")]
        own = {each.rsplit("/", 1)[1]} if each in tree else set()
        assert view.ls(each) == sorted({parts[0] for parts in below} | own)
        assert view.lsdir(each) == sorted({parts[0] for parts in below if len(parts) > 1})
    assert resource.covers(top) == any(top == each or top.startswith(each + "/") for each in watched)


@given(st.lists(st.dictionaries(KEYS, st.none() | st.integers(0, 9), max_size=3), max_size=8))
def test_mirror_against_a_dictionary(batches: list[dict[str, int | None]]) -> None:
    mirror, twin = Mirror(["/a"]), {}
    kept = []
    for revision, batch in enumerate(batches, start=1):
        changes = [
            (key, None if value is None else Entry(b"%d" % value, revision)) for key, value in batch.items()
        ]
        mirror.apply(revision, changes)
        for key, entry in changes:
            if key == "/a" or key.startswith("/a/"):
                twin[key] = entry
        alive = {key: entry for key, entry in twin.items() if entry is not None}
        assert mirror.snapshot().entries == alive
        kept.append((mirror.snapshot(), alive))
    assert all(snapshot.entries == alive for snapshot, alive in kept), "old snapshots do not change"


@given(st.lists(KEYS, max_size=8))
def test_minimal_ranges_cover_all_and_no_one_covers_another(keys: list[str]) -> None:
    tops = minimal_ranges(keys)
    assert all(any(key == top or key.startswith(top + "/") for top in tops) for key in keys)
    assert not [(a, b) for a in tops for b in tops if a != b and b.startswith(a + "/")]


STEPS = st.lists(
    st.tuples(st.sampled_from(["change", "finish", "fail", "roll back", "wait"]), st.floats(0.0, 50.0)),
    max_size=30,
)


@given(steps=STEPS, wait=st.tuples(st.floats(0, 5), st.floats(5, 20)), min_interval_s=st.floats(0, 60))
def test_no_change_is_ever_dropped(
    steps: list[tuple[str, float]], wait: tuple[float, float], min_interval_s: float
) -> None:
    """A change after the start of the last pass makes the next pass due within the configured limits."""
    resource = Resource(
        "r", "f", "", ("/a",), (), wait=Wait(*wait), reload=Reload(min_interval_s=min_interval_s)
    )
    made = Scheduler(
        Retry(jitter=False, max_backoff_s=30), 10**6, "retry", random=lambda: 0.5, clock=lambda: 0.0
    )
    made.set_resources([resource], 0.0)
    now, unseen, running, started_at = 0.0, True, False, []
    for what, seconds in steps:
        now += seconds
        if not running and made.due(now):
            made.started(resource, now)
            running, unseen = True, False
            started_at.append(now)
        if what == "change":
            made.changed(resource, now)
            unseen = True
        elif running and what != "wait":
            results: dict[str, PassOutcome | AgentError] = {
                "finish": PassOutcome(APPLIED, 1, reloaded=True),
                "fail": CheckError("no"),
                "roll back": PassOutcome(ROLLED_BACK, 1, reloaded=True),
            }
            made.finished(resource, results[what], now, pending=what == "roll back")
            running = False
    if unseen and not running:
        limit = max(wait[1], wait[0]) + min_interval_s + 30
        assert made.next_at() <= now + limit
        assert made.due(now + limit) == [resource]


@given(st.text(max_size=50))
def test_a_status_is_one_ascii_line(text: str) -> None:
    sent: list[str] = []
    Notifier(sent.append, {}).status(text)
    assert all(each.isascii() and each.count("\n") == 0 for each in sent)


@given(src=st.text(min_size=1, max_size=20).filter(lambda text: "\0" not in text))
def test_a_variable_is_one_word_wherever_it_is_used(src: str) -> None:
    with expanded("check {{src}} {{ .src }}", {"src": src}) as command:
        assert isinstance(command, str) and re.fullmatch(r"[\w@%+=:,./ -]+", command, re.ASCII)
        _, first, second = shlex.split(command)
        assert first == second and (first == src or os.readlink(first) == src)
    assert uses("a {{.src}}", "src") and not uses("a {{dest}}", "src")


def test_an_idle_pacer_waits_without_limit() -> None:
    resource = Resource("r", "f", "", ("/a",), ())
    assert Pacer(resource, Retry(), 1.0, "retry", lambda: 0.0).due_at() == NEVER
