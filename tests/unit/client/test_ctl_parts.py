"""The pure parts of etcd-pyctl: its command line, Go's forms of values, files, txn's lines, portions."""

from __future__ import annotations

import io
import json
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click
import pytest

from etcd_client import Client, Event, EventKind, KeyValue, ops
from etcd_client._tools.keyfiles import parse_env, parse_json, parse_yaml
from etcd_client.copies.changes import by_revision
from etcd_client.copies.mirror import portions
from etcd_client.errors import InputError
from etcd_common.display.sizes import size
from etcd_common.durations import duration
from etcd_ctl import commands, main
from etcd_ctl.cluster.metrics import parsed
from etcd_ctl.commandline import Failure
from etcd_ctl.completion import steps
from etcd_ctl.data.edit import edited
from etcd_ctl.data.transfer import read
from etcd_ctl.data.txn import comparison, operation, words_of
from etcd_ctl.formats.go import quoted, unquoted
from etcd_ctl.security.audit import authors_of
from etcd_ctl.settings import Duration
from tests.waiting import WAIT_S


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("-w json lease li", "lease list -w json"),
        ("--endpoints a member --hex list", "member list --endpoints a --hex"),
        ("get --hex=false --prefix=true a -w=json", "get --no-hex --prefix a -w json"),
        ("get --prefix=false a", "get a"),
        ("put k -- --hex=false", "put k -- --hex=false"),
        ("--help", "--help"),
        ("endpoint --cluster health", "endpoint health --cluster"),
    ],
)
def test_the_command_line_of_etcdctl(words: str, expected: str) -> None:
    assert commands.arranged(words.split()) == expected.split()


@pytest.mark.parametrize("words", ["frob", "lease frob", "a", "get a --hex=maybe"])
def test_an_unknown_command_is_refused(words: str) -> None:
    with pytest.raises(Failure):
        commands.arranged(words.split())


def test_a_command_of_the_other_program_needs_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda name, path=None: None)
    with pytest.raises(Failure, match="needs etcd-pyutl, which was not found"):
        commands.arranged(["sql", "SELECT 1"])


@pytest.mark.parametrize(
    ("program", "name"),
    [("/usr/bin/etcdctl", "etcdctl"), ("/usr/bin/etcd-pyctl", "etcd-pyctl"), ("x", "etcd-pyctl")],
)
def test_messages_have_the_name_of_a_link(
    program: str, name: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", [program])
    for words in (["snapshot", "frob"], ["completion", "bash"], ["put", "--help"]):
        with pytest.raises(SystemExit):
            main(words)
    printed = capsys.readouterr()
    assert printed.err == f'Error: unknown command "frob" for "{name} snapshot"; see {name} snapshot --help\n'
    assert f"_completion {name}\n" in printed.out and f"Usage: {name} put " in printed.out


def test_times() -> None:
    convert = Duration().convert
    assert [convert(text, None, None) for text in ("5", "5s", "500ms", "1m30s", "1.5h")] == [
        5,
        5,
        0.5,
        90,
        5400,
    ]
    for text in ("", "0s", "s", "5x", "5 s"):
        with pytest.raises(click.BadParameter):
            convert(text, None, None)


def test_values_as_go_prints_them() -> None:
    assert [duration(each) for each in (0, 1.5e-7, 1.25e-5, 0.0123, 1.5, 62, 3600)] == [
        "0s", "150ns", "12.5µs", "12.3ms", "1.5s", "1m2s", "1h0m0s",
    ]  # fmt: skip
    assert [size(each) for each in (0, 9, 20480, 9_950, 99_900, 2**31)] == [
        "0 B", "9 B", "20 kB", "10 kB", "100 kB", "2.1 GB",
    ]  # fmt: skip
    assert quoted(b'a"\\\n\xff\x00\xc3\xa9') == '"a\\"\\\\\\n\\xff\\x00é"'
    assert quoted("\u200b\U000e0001") == '"\\u200b\\U000e0001"'
    assert unquoted(quoted(b'a"\\\n\xff\x00\xc3\xa9')) == b'a"\\\n\xff\x00\xc3\xa9'
    assert (unquoted("`a\\n`"), unquoted('"\\u00e9\\101"')) == (b"a\\n", b"\xc3\xa9A")


def test_the_lines_of_a_transaction() -> None:
    assert comparison('mod("k") > "0"') == {
        "result": "GREATER", "target": "MOD", "key": "aw==", "mod_revision": "0",
    }  # fmt: skip
    assert comparison('lease("k") != "ff"')["lease"] == "255"
    for line in ('mod("k") ~ "0"', "mod(k) = 0", 'value("k")="v"', 'size("k") = "1"', 'mod("k") = "x"'):
        with pytest.raises(Failure):
            comparison(line)
    assert words_of("put 'a b' \"c\\nd\" e=f") == ["put", "a b", "c\nd", "e=f"]
    assert operation("put k 'a b' --prev-kv") == {"request_put": ops.put_body("k", "a b", prev_kv=True)}
    assert operation("get k --prefix --keys-only")["request_range"]["keys_only"] is True
    for line in ("put", "put k", "frob k", "get k --frob", "get a b c"):
        with pytest.raises(Failure):
            operation(line)


def test_keys_in_files() -> None:
    assert parse_yaml("a: 1.10\nb: yes\nc: !!binary /w==\nd: |\n  x\n") == {
        b"a": b"1.10", b"b": b"yes", b"c": b"\xff", b"d": b"x\n",
    }  # fmt: skip
    assert parse_yaml("") == {}
    assert parse_json('{"a": 1.10, "b": true, "c": {"base64": "/w=="}, "d": "\\ud83d\\ude00"}') == {
        b"a": b"1.10", b"b": b"true", b"c": b"\xff", b"d": "\U0001f600".encode(),
    }  # fmt: skip
    assert parse_env("A=1\n# no\nexport B='x\ny'\n") == {b"A": b"1", b"B": b"x\ny"}
    assert parse_env("A=b#c # it's\nB='#'\"#\"\\##\n#C=1") == {b"A": b"b#c", b"B": b"####"}


@pytest.mark.parametrize(
    ("parse", "text", "expected"),
    [
        (parse_yaml, "a: 1\na: 2\n", "a is there twice"),
        (parse_yaml, "a: 1\nb: [1]\n", "line 2: "),
        (parse_yaml, "a: 'x\n", "line "),
        (parse_yaml, "- a\n", "expected a mapping"),
        (parse_yaml, "a: \x01\n", "unacceptable character #x0001.* position 3$"),
        (parse_json, '{"a": null}', "a: expected text"),
        (parse_json, '{"a": 1', "line 1: "),
        (parse_json, "[]", "expected an object"),
        (parse_env, "A", "expected NAME=value"),
        (parse_env, "A='x", "No closing quotation"),
    ],
)
def test_files_that_cannot_be_used(parse: object, text: str, expected: str) -> None:
    assert callable(parse)
    with pytest.raises(InputError, match=expected):
        parse(text)


def test_files_are_read_as_they_are(tmp_path: Path) -> None:
    file = tmp_path / "keys.env"
    file.write_bytes(b"A='x\r\ny'\r\n")
    assert read(file) == {b"A": b"x\r\ny"}
    for suffix in ("json", "yaml"):
        file = tmp_path / f"deep.{suffix}"
        file.write_text("[" * 100_000)
        with pytest.raises(InputError, match="nested"):
            read(file)


def test_an_editor_ends_the_last_line() -> None:
    assert edited("a", b"b\n") == b"b"
    assert edited("a\nb", b"a\nb\n") == b"a\nb", "nothing was changed"
    assert edited("a\n", b"b\n") == b"b\n"
    assert edited("", b"a\n") == b"a", "a new key"
    assert edited("", b"a\nb\n") == b"a\nb\n", "a new file"


def test_what_the_shell_offers() -> None:
    assert steps("/a", [b"/a/b/c", b"/a/b/d", b"/ab"]) == ["/a/", "/ab"]
    assert steps("/a/", [b"/a/b/c", b"/a/b/d", b"/a/x"]) == ["/a/b/", "/a/x"]


def test_the_authors_of_a_key() -> None:
    def line(second: int, user: str, rpc: str, key: str, revision: int) -> str:
        time = f"2026-12-22T10:00:{second:02}+00:00"
        return json.dumps({"time": time, "user": user, "rpc": rpc, "keys": [key], "revision": revision})

    lines = [
        line(3, "bob", "KV/Txn", "/a", 5),
        line(2, "alice", "KV/Put", "/a", 5),
        line(1, "bob", "KV/Range", "/a", 5),
        line(1, "bob", "KV/Put", "/b", 5),
        line(4, "bob", "KV/DeleteRange", "/a", 7),
        '{"dropped":3}',
    ]
    found = authors_of(lines, "/a")
    assert {revision: user for revision, (_, user) in found.items()} == {5: "alice", 7: "bob"}


def test_metrics_are_added_up() -> None:
    assert parsed('# TYPE a counter\na{x="1 2"} 1\na{x="2"} 2.5\nb 3e2\n') == {"a_total": 3.5, "b": 300}


def test_portions_of_a_mirror() -> None:
    def event(revision: int) -> Event:
        return Event(EventKind.PUT, KeyValue(b"k", b"", 1, revision, 1))

    assert [len(each) for each in by_revision([event(1), event(2), event(2), event(3)])] == [1, 2, 1]
    small, large = ops.put("k", "v"), ops.put("k", bytes(300_000))
    assert [len(each) for each in portions([small] * 5, 2)] == [2, 2, 1]
    assert [len(each) for each in portions([small, large, large, small], 9)] == [2, 2]
    assert list(portions([], 2)) == []


class SignalledWhenFreed(io.IOBase):
    """As an HTTP response. Python ignores the exceptions of its finalizer."""

    def close(self) -> None:
        signal.raise_signal(signal.SIGTERM)


@pytest.mark.parametrize(
    ("module", "waiter", "arguments", "status"),
    [
        ("mirror", "Takeover", ["make-mirror", "--move", "--leave-v2", "http://127.0.0.1:1"], 130),
        ("locks", "Lock", ["lock", "job"], 1),
        ("locks", "Lock", ["elect", "boss", "one"], 1),
        ("locks", "_leaders", ["elect", "--listen", "boss"], 0),
    ],
)
def test_a_signal_is_repeated_if_a_finalizer_drops_it(
    monkeypatch: pytest.MonkeyPatch, module: str, waiter: str, arguments: list[str], status: int
) -> None:
    steps_done = []

    def wait(*_: object) -> None:
        try:
            SignalledWhenFreed()
            threading.Event().wait(WAIT_S)
            pytest.fail("the signal was lost")
        finally:
            with suppress(OSError):
                try:
                    raise OSError("a first attempt to clean up fails")
                finally:
                    signal.raise_signal(signal.SIGTERM)
            steps_done.append("cleaned up")

    class Waiting:
        def __init__(self, *arguments: object, **options: object) -> None:
            """It uses none."""

        run = __enter__ = __exit__ = __iter__ = wait

    monkeypatch.setattr(f"etcd_ctl.data.{module}.{waiter}", Waiting)
    monkeypatch.setattr("etcd_ctl.data.locks._refuse_other_keys", lambda client, name: None)
    with pytest.raises(SystemExit) as ended:
        main(arguments)
    assert (ended.value.code or 0, steps_done) == (status, ["cleaned up"])


def test_a_lock_starts_no_command_after_a_dropped_signal(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    @contextmanager
    def holding() -> Iterator[None]:
        SignalledWhenFreed()
        yield

    def lock(*arguments: object, **options: object) -> object:
        held = holding()
        vars(held).update(key=b"job/1", held_revision=2)
        return held

    monkeypatch.setattr("etcd_ctl.data.locks.Lock", lock)
    monkeypatch.setattr("etcd_ctl.data.locks._refuse_other_keys", lambda client, name: None)
    with pytest.raises(SystemExit) as ended:
        main(["lock", "job", "touch", str(tmp_path / "started")])
    assert "context canceled" in capsys.readouterr().err
    assert (ended.value.code, list(tmp_path.iterdir())) == (1, [])


def test_a_signal_interrupts_a_move(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it would end the process, and the source would refuse changes from then on."""
    steps_done = []

    class Moving:
        def __init__(self, source: Client, copy: Client, **options: object) -> None:
            """It uses neither."""

        def run(self) -> None:
            try:
                signal.raise_signal(signal.SIGTERM)
                steps_done.append("not interrupted")
            finally:
                signal.raise_signal(signal.SIGTERM)
                steps_done.append("source continues")

    def end(number: int, frame: object) -> None:
        """Instead of ending the tests."""

    monkeypatch.setattr("etcd_ctl.data.mirror.Takeover", Moving)
    usual = signal.signal(signal.SIGTERM, end)
    try:
        with pytest.raises(SystemExit) as ended:
            main(["make-mirror", "--move", "--leave-v2", "http://127.0.0.1:1"])
        assert signal.getsignal(signal.SIGTERM) is end
    finally:
        signal.signal(signal.SIGTERM, usual)
    assert (ended.value.code, steps_done) == (130, ["source continues"])
