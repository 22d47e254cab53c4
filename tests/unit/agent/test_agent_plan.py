"""Plans as the user sees them: each case has the files on disk, the manifest, the rendered files, and the
expected diff and actions."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext

import pytest

from etcd_agent.apply.files.plan import Plan, content_hash, diff, make_plan, record_of, wanted_state
from etcd_agent.disk.manifest import Content, FileRecord, Manifest
from etcd_agent.disk.record_file import read_manifest
from etcd_agent.errors import GuardError
from etcd_agent.model.results import FileState, RenderedFile, Snapshot
from etcd_agent.model.settings import Resource, Template

RESOURCE = Resource(
    "web",
    "web.toml",
    "",
    ("/web",),
    (
        Template("main.j2", "/etc/web/main.conf"),
        Template("s.j2", "/etc/web/{{ n }}", for_each="/s/*", prune=True),
    ),
)
SNAPSHOT = Snapshot(7, 42, {})


def file(content: str, mode: int = 0o644, uid: int = 0, gid: int = 0) -> FileState:
    return FileState(content.encode(), mode, uid, gid)


def owned(*destinations: str, template: int = 1) -> Manifest:
    records = {dest: FileRecord("", 0o644, 0, 0, template) for dest in destinations}
    return Manifest("web", current=Content(7, 40, 40, "h", records, {"/s/gone": 40}))


def plan(
    files: list[RenderedFile], disk: Mapping[str, FileState | None], manifest: Manifest | None = None
) -> Plan:
    return make_plan(RESOURCE, SNAPSHOT, files, disk, manifest or Manifest("web"))


def text(made: Plan) -> str:
    return diff(made) + "".join(f"{action.kind} {action.dest}\n" for action in made.actions)


MAIN = "/etc/web/main.conf"

CASES: dict[str, tuple[list[RenderedFile], Mapping[str, FileState | None], Manifest | None, str]] = {
    "nothing to do": (
        [RenderedFile(MAIN, b"a\n")],
        {MAIN: file("a\n")},
        None,
        "",
    ),
    "a new file": (
        [RenderedFile(MAIN, b"a\nb\n", mode=0o640)],
        {MAIN: None},
        None,
        """\
# /etc/web/main.conf: new, mode 0640, owner 0:0
--- /dev/null
+++ /etc/web/main.conf
@@ -0,0 +1,2 @@
+a
+b
create /etc/web/main.conf
""",
    ),
    "a changed line, mode kept": (
        [RenderedFile(MAIN, b"a\nB\n")],
        {MAIN: file("a\nb\n", mode=0o600)},
        None,
        """\
--- /etc/web/main.conf
+++ /etc/web/main.conf
@@ -1,2 +1,2 @@
 a
-b
+B
replace /etc/web/main.conf
""",
    ),
    "no newline at the end": (
        [RenderedFile(MAIN, b"b")],
        {MAIN: file("a")},
        None,
        """\
--- /etc/web/main.conf
+++ /etc/web/main.conf
@@ -1 +1 @@
-a
\\ No newline at end of file
+b
\\ No newline at end of file
replace /etc/web/main.conf
""",
    ),
    "only mode and owner": (
        [RenderedFile(MAIN, b"a\n", mode=0o600, uid=33)],
        {MAIN: file("a\n")},
        None,
        """\
# /etc/web/main.conf: mode 0644 -> 0600
# /etc/web/main.conf: owner 0:0 -> 33:0
attributes /etc/web/main.conf
""",
    ),
    "a key was deleted: its file is pruned": (
        [RenderedFile(MAIN, b"a\n")],
        {MAIN: file("a\n"), "/etc/web/gone": file("x\n")},
        owned("/etc/web/gone"),
        """\
--- /etc/web/gone
+++ /dev/null
@@ -1 +0,0 @@
-x
remove /etc/web/gone
""",
    ),
    "a pruned file that is gone already": (
        [RenderedFile(MAIN, b"a\n")],
        {MAIN: file("a\n"), "/etc/web/gone": None},
        owned("/etc/web/gone"),
        "",
    ),
    "a file of a template without prune stays": (
        [],
        {"/etc/web/old": file("x\n")},
        owned("/etc/web/old", template=0),
        "",
    ),
    "a sensitive file shows no content": (
        [RenderedFile(MAIN, b"password\n", sensitive=True)],
        {MAIN: file("older password\n")},
        None,
        """\
# /etc/web/main.conf: replace (sensitive, content not shown)
replace /etc/web/main.conf
""",
    ),
    "bytes that are not UTF-8": (
        [RenderedFile(MAIN, b"\xff\n")],
        {MAIN: None},
        None,
        """\
# /etc/web/main.conf: new, mode 0644, owner 0:0
# /etc/web/main.conf: create (binary, 2 bytes, content not shown)
create /etc/web/main.conf
""",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_plan(name: str) -> None:
    files, disk, manifest, wanted = CASES[name]
    assert text(plan(files, disk, manifest)) == wanted


def test_the_hash_covers_everything_that_is_written_to_disk() -> None:
    def hashed(content: str, mode: int = 0o644, dest: str = MAIN) -> str:
        return content_hash({dest: record_of(file(content, mode), 0)})

    assert hashed("a") == hashed("a")
    assert len({hashed("a"), hashed("b"), hashed("a", 0o600), hashed("a", dest="/x")}) == 4


@pytest.mark.parametrize(
    "data", [b"", b"{}", b"[]", b'{"format": 2}', b'{"format": 1}', b'{"format": 1, "x": 1}']
)
def test_a_wrong_manifest_is_a_value_error(data: bytes) -> None:
    with pytest.raises(ValueError):
        read_manifest(data)


@pytest.mark.parametrize(
    ("found", "given", "wanted"),
    [
        ((0o640, 0, 33), {}, (0o640, 0, 33)),
        ((0o660, 0, 33), {}, (0o640, 0, 33)),
        ((0o640, 0, 33), {"mode": 0o440}, (0o440, 0, 33)),
        ((0o640, 0, 33), {"mode": 0o600}, (0o600, 0, 0)),
        ((0o644, 0, 33), {}, (0o600, 0, 0)),
        ((0o640, 7, 33), {"uid": 7}, (0o640, 7, 33)),
        ((0o640, 7, 33), {"gid": 33}, (0o640, 0, 33)),
        ((0o640, 7, 33), {"mode": 0o640, "gid": 34}, (0o640, 0, 34)),
        ((0o640, 7, 33), {}, None),
    ],
)
def test_the_group_of_a_sensitive_file_does_not_lose_its_access_silently(found, given, wanted) -> None:
    file, before = RenderedFile(MAIN, b"new", sensitive=True, **given), FileState(b"old", *found)
    if wanted is None:
        with pytest.raises(GuardError, match="set `owner`, `group` and `mode`"):
            wanted_state(file, before, (0, 0))
    else:
        assert wanted_state(file, before, (0, 0)) == FileState(b"new", *wanted)


@pytest.mark.parametrize(
    ("top", "content", "is_refused"), [("/other", b"a", False), ("/other", b"b", True), ("/web", b"a", True)]
)
def test_keys_that_are_no_longer_read_may_go_if_the_files_stay(
    top: str, content: bytes, is_refused: bool
) -> None:
    keys = {f"{top}/{number}": 1 for number in range(9)}
    manifest = Manifest("web", current=Content(7, 40, 40, "h", {}, keys))
    with pytest.raises(GuardError, match="9 of 9 keys vanished") if is_refused else nullcontext():
        plan([RenderedFile(MAIN, content)], {MAIN: file("a")}, manifest)
