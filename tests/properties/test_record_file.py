"""Manifest and record are read back, also after damage or a kill between their writes."""

import contextlib
import itertools
import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_agent.disk import record_file
from etcd_agent.disk.manifest import Content, FileRecord, Manifest, Phase
from etcd_agent.disk.ownership import Owners
from etcd_agent.disk.record import FailedAttempts, FailedReload, Hold, Probation, ServiceRecord
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.model.blame import Baseline
from etcd_agent.model.results import FileState
from etcd_agent.model.service import Owed
from tests.properties.agent_world import Killed, MemoryFiles

FOLDER = "/state/resources/app"
TEXT = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=4)  # also paths
NUMBER = st.integers(1, 9)
TIME = st.floats(0, 2e9)
NAMES = st.lists(TEXT, max_size=2).map(tuple)
CONTENTS = st.builds(
    Content,
    *[st.integers(0, 2**64)] * 3,
    TEXT,
    st.dictionaries(TEXT, st.builds(FileRecord, st.just("00"), *[NUMBER] * 4), max_size=2),
)
MANIFESTS = st.builds(
    Manifest, st.just("app"), CONTENTS, st.none() | CONTENTS, st.sampled_from(Phase), NUMBER, NAMES, NAMES
)
RECORDS = st.builds(
    ServiceRecord,
    owed=st.sampled_from(Owed),
    baseline=st.builds(Baseline, NAMES, NAMES, NAMES, NAMES),
    checked_by=TEXT,
    loaded_by=st.none() | st.frozensets(TEXT, max_size=2),
    probations=st.dictionaries(
        TEXT, st.builds(Probation, st.none() | NUMBER, st.none() | TIME, NUMBER), max_size=2
    ),
    hold=st.none() | st.builds(Hold, cause=..., inputs=st.none() | st.dictionaries(TEXT, TEXT, max_size=2)),
    attempts=st.dictionaries(
        TEXT, st.builds(FailedAttempts, NUMBER, TEXT, TEXT, TIME, st.booleans()), max_size=2
    ),
    failed_reload=st.none() | st.builds(FailedReload, at=TIME, was_down=...),
)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXT, inner, max_size=2),
    max_leaves=4,
)


@st.composite
def states(draw):
    """A manifest and a record that fit: an idle one lists unloaded files only while a reload is owed."""
    manifest, record = draw(MANIFESTS), draw(RECORDS)
    if record.owed is Owed.WITHHELD_RELOAD:
        return manifest.idle().with_changed(("/file",)), record
    return (manifest if record.is_reload_pending else manifest.with_changed(())), record


def opened(files):
    return StateFolder(files, "/state", "app", Owners((), lambda resource: {}))


@given(states())
def test_both_are_read_back(state):
    files = MemoryFiles()
    opened(files).save(*state)
    assert (opened(files).manifest(), opened(files).record()) == state


@given(states(), states(), st.integers(0, 8))
def test_a_kill_leaves_a_whole_manifest_and_loses_no_debt(old, new, steps):
    files = MemoryFiles()
    opened(files).save(*old)
    files.fuse = steps
    with contextlib.suppress(Killed):
        opened(files).save(*new)
    manifest, record = opened(files).manifest(), opened(files).record()
    assert (manifest, record.is_reload_pending) in [(each, its.is_reload_pending) for each, its in (old, new)]
    assert record.owed is not Owed.NOTHING or not old[1].is_reload_pending or new[1].owed is Owed.NOTHING


@given(states(), st.integers(0, 400), st.binary(max_size=5))
def test_a_damaged_manifest_is_a_value_error_or_a_manifest(state, cut, junk):
    with contextlib.suppress(ValueError):
        record_file.read_manifest(record_file.manifest_text(*state)[:cut] + junk)


@given(states(), st.data())
def test_damage_to_the_other_file_loses_neither_a_hold_nor_a_pending_reload(state, data):
    files = MemoryFiles()
    opened(files).save(*state)
    document = json.loads(record_file.service_text(*state))
    document[data.draw(st.sampled_from([*document, "a later field"]))] = data.draw(JSON)
    text = data.draw(st.sampled_from([json.dumps(document), json.dumps(document)[:-1], "[]"]))
    files.files[f"{FOLDER}/service.json"] = FileState(text.encode(), 0o600, 0, 0)
    record = opened(files).record()
    assert (record.is_reload_pending, bool(record.hold)) == (state[1].is_reload_pending, bool(state[1].hold))


@pytest.mark.parametrize("has_been_here", [False, True])
def test_side_files_are_moved_into_the_record_wherever_a_kill_comes(has_been_here):
    """With `has_been_here`, this release has run before the one that has written them."""
    manifest = Manifest("app", Content(hash="h"))
    side_files = {
        "baseline": '{"running": ["app"], "stopped": [], "failing_checks": []}',
        "checks": "abc",
        "due": "health test",
        "probations": '{"h": {"generation": 0, "until": null}}',
        "attempts": '{"pending reload": {"count": 0, "hash": "", "error": "no", "at": 5.0}}',
        "reloaded": "",
    }
    for steps in itertools.count():
        files = MemoryFiles()
        opened(files).save(manifest, ServiceRecord(checked_by="older" if has_been_here else ""))
        for name, text in side_files.items():
            files.files[f"{FOLDER}/{name}"] = FileState(text.encode(), 0o600, 0, 0)
        record = opened(files).record()
        assert record == ServiceRecord(
            owed=Owed.HEALTH_CHECK,
            baseline=Baseline(("app",)),
            checked_by="abc",
            probations={"h": Probation(None, None)},
            failed_reload=FailedReload("reload", 0, "no", 5.0),
        )
        files.fuse = steps
        with contextlib.suppress(Killed):
            opened(files).save_record(replace(record, checked_by="new"))
            break
        assert opened(files).record() in (record, replace(record, checked_by="new"))
    assert files.names(FOLDER) == ["manifest.json", "service.json"]
    assert opened(files).record() == replace(record, checked_by="new")
