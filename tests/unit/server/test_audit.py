"""The audit log: what a line holds and never holds, which requests it has, and how it is written."""

from __future__ import annotations

import json
import os
import socket
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.errors import EtcdError
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import election_pb2, history_pb2, lock_pb2, rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.runtime.audit.records import MAX_KEYS, READS, Record, is_change, line
from etcd_server.runtime.audit.trail import AuditTrail, Level, is_refusal
from etcd_server.runtime.audit.writer import AuditWriter, FileOutput, JournalOutput
from etcd_server.services.access.requirements import REQUIREMENTS
from etcd_server.services.rpc.v2.auth import V2Auth
from etcd_server.services.rpc.v2.keys import KEYS, WATCH
from etcd_server.services.turn.caller import SELF, Caller, CallerKind
from etcd_server.services.turn.events import STREAM_MESSAGE, STREAM_OPEN, Batch, Effects
from tests.waiting import WAIT_S, wait_until

PUT, RANGE, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"
AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
ALICE = Caller(CallerKind.CLIENT, "alice-cn", "10.0.0.1:4711", token="secret-token")
put = rpc_pb2.PutRequest


def record(path: str = PUT, request: object = None, outcome: bytes | errors.EtcdError = b"") -> Record:
    return Record(1.5, path, request if request is not None else put(key=b"k"), ALICE, "alice", outcome)


def txn(*operations: rpc_pb2.RequestOp) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(success=operations)


def test_a_line_says_who_did_what_when() -> None:
    response = rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(cluster_id=7, revision=42))
    assert json.loads(line(record(outcome=response.SerializeToString()))) == {
        "time": "1970-01-01T00:00:01.500+00:00",
        "user": "alice",
        "certificate": "alice-cn",
        "address": "10.0.0.1:4711",
        "rpc": "KV/Put",
        "keys": ["k"],
        "revision": 42,
    }
    refused = json.loads(line(record(outcome=errors.PermissionDenied())))
    assert refused["error"] == "etcdserver: permission denied"


def test_a_line_has_the_keys_of_nested_transactions() -> None:
    inner = txn(rpc_pb2.RequestOp(request_put=put(key=b"b\xff")))
    deletion = rpc_pb2.DeleteRangeRequest(key=b"a/", range_end=b"a0")
    request = txn(rpc_pb2.RequestOp(request_delete_range=deletion), rpc_pb2.RequestOp(request_txn=inner))
    assert json.loads(line(record(TXN, request)))["keys"] == [["a/", "a0"], "b\\xff"]
    many = txn(*[rpc_pb2.RequestOp(request_put=put(key=b"k"))] * (MAX_KEYS + 7))
    shown = json.loads(line(record(TXN, many)))
    assert (len(shown["keys"]), shown["keys_omitted"]) == (MAX_KEYS, 7)
    assert shown["omitted_range"] == ["k", "k\0"]


def test_a_line_has_the_keys_of_locks_elections_and_histories() -> None:
    leader = election_pb2.LeaderKey(name=b"e", key=b"e/1")
    for method, request, keys in (
        ("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"job"), [["job/", "job0"]]),
        ("etcdpy.History/Changes", history_pb2.ChangesRequest(ranges=[{"key": b"a"}]), ["a"]),
        ("v3lockpb.Lock/Unlock", lock_pb2.UnlockRequest(key=b"job/1"), ["job/1"]),
        ("v3electionpb.Election/Campaign", election_pb2.CampaignRequest(name=b"e"), [["e/", "e0"]]),
        ("v3electionpb.Election/Resign", election_pb2.ResignRequest(leader=leader), ["e/1"]),
    ):
        shown = json.loads(line(record(f"/{method}", request, EtcdError(errors.PermissionDenied.text))))
        assert (shown["rpc"], shown["keys"]) == (method.partition(".")[2], keys)
        assert "name" not in shown


def test_a_change_of_the_v2_api() -> None:
    request = V2Request(method=V2Request.PUT, path="/a", value="hidden", prev_value="hidden")
    shown = json.loads(line(record(KEYS, request)))
    assert (shown["rpc"], shown["keys"]) == ("V2/Keys", ["/a"])
    assert "hidden" not in str(shown)
    assert is_change(KEYS, request) and not is_change(KEYS, V2Request())


def test_a_refused_lock_is_a_refusal() -> None:
    """Its code is UNKNOWN, as in etcd."""
    assert is_refusal(EtcdError(errors.PermissionDenied.text))
    assert not is_refusal(EtcdError(errors.LeaseNotFound.text)) and not is_refusal(b"")


def test_a_line_holds_no_secret() -> None:
    """Every text and bytes field of every request is filled; only keys and names may appear."""
    for rpc in METHODS.values():
        request = rpc.request()
        for field in rpc.request.DESCRIPTOR.fields:
            if field.name in ("value", "password", "hashedPassword"):
                setattr(request, field.name, b"hidden" if field.type == field.TYPE_BYTES else "hidden")
        text = line(record(rpc.path, request))
        assert "hidden" not in text and "secret-token" not in text, rpc.path


def test_every_rpc_is_a_read_or_a_change() -> None:
    assert {*METHODS, *V2Auth.rpcs} >= READS
    assert is_change(PUT, put()) and not is_change(RANGE, rpc_pb2.RangeRequest())
    assert not is_change(TXN, txn(rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k"))))
    assert is_change(TXN, txn(rpc_pb2.RequestOp(request_put=put(key=b"k"))))
    alarm = "/etcdserverpb.Maintenance/Alarm"
    assert not is_change(alarm, rpc_pb2.AlarmRequest())
    assert is_change(alarm, rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE))


def test_an_rpc_that_only_needs_the_permission_to_read_is_no_change() -> None:
    reads = {path for path, rpc in METHODS.items() if REQUIREMENTS[path].is_read(rpc.request())}
    assert "/etcdpy.History/Changes" in reads
    changes = [path for path in reads if is_change(path, METHODS[path].request())]
    assert changes == ["/etcdserverpb.Maintenance/Defragment"]  # of the member's files


def test_only_the_branch_that_was_run_counts() -> None:
    """A dry run is a transaction whose comparison cannot hold."""
    one, other = (rpc_pb2.RequestOp(request_put=put(key=key)) for key in (b"one", b"other"))
    failed, made = (rpc_pb2.TxnResponse(succeeded=each) for each in (False, True))
    guarded = rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"one")], success=[one])
    assert is_change(TXN, guarded, made.SerializeToString())
    assert is_change(TXN, guarded, errors.PermissionDenied())
    assert not is_change(TXN, guarded, failed.SerializeToString())
    shown = json.loads(line(record(TXN, guarded, failed.SerializeToString())))
    assert shown["succeeded"] is False and "keys" not in shown
    nested = txn(rpc_pb2.RequestOp(request_txn=guarded))
    made.responses.add(response_txn=failed)
    assert not is_change(TXN, nested, made.SerializeToString())
    guarded.failure.append(other)
    assert is_change(TXN, guarded, failed.SerializeToString())
    assert json.loads(line(record(TXN, guarded, failed.SerializeToString())))["keys"] == ["other"]


@pytest.mark.parametrize(
    "level,expected",
    [
        (Level.NONE, [RANGE, AUTHENTICATE]),
        (Level.CHANGES, [PUT, RANGE, AUTHENTICATE]),
        (Level.ALL, [PUT, RANGE, RANGE, AUTHENTICATE]),
    ],
)
def test_the_level_selects_requests_but_never_omits_refusals(level: Level, expected: list[str]) -> None:
    written: list[Record] = []
    trail = AuditTrail(level, lambda: True, lambda caller: "alice", written.extend)
    read = rpc_pb2.RangeRequest(key=b"k")
    login = rpc_pb2.AuthenticateRequest(name="alice", password="x")
    calls = {
        PUT: [(1, put(key=b"k"), ALICE), (9, put(key=b"own"), SELF)],
        RANGE: [(2, read, ALICE), (3, read, ALICE)],
        AUTHENTICATE: [(4, login, ALICE)],
    }
    trail.requests(Batch(calls=calls))
    answers: list[tuple[int, bytes | errors.EtcdError]] = [
        (1, b""), (9, b""), (2, b""), (3, errors.PermissionDenied()), (4, errors.AuthenticationFailed()),
    ]  # fmt: skip
    trail.responses(Effects(answers=answers))
    assert [one.path for one in written] == expected


def test_a_watch_is_recorded_when_it_is_requested() -> None:
    written: list[Record] = []
    trail = AuditTrail(Level.ALL, lambda: False, lambda caller: "", written.extend)
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a", range_end=b"b"))
    path = "/etcdserverpb.Watch/Watch"
    trail.requests(Batch(streams=[(STREAM_OPEN, 5, (path, ALICE)), (STREAM_MESSAGE, 5, create)]))
    in_v2 = V2Request(path="/a")
    trail.requests(Batch(streams=[(STREAM_OPEN, 6, (WATCH, ALICE)), (STREAM_MESSAGE, 6, in_v2)]))
    shown = [json.loads(line(one)) for one in written]
    assert [(one["rpc"], one["keys"]) for one in shown] == [
        ("Watch/Watch", [["a", "b"]]),
        ("V2/Watch", ["/a"]),
    ]


# --- writing ----------------------------------------------------------------------------------------------


def no_failure(error: OSError) -> None:
    raise AssertionError(error)


def test_the_file_is_private_and_follows_a_rotation(tmp_path: Path) -> None:
    path, news = tmp_path / "audit.log", list[object]()
    writer = AuditWriter(FileOutput(str(path)), no_failure, news.append)
    writer.write([record()])
    wait_until(lambda: writer.written_total == 1, "the first line", WAIT_S)
    assert path.stat().st_mode & 0o777 == 0o600
    path.rename(tmp_path / "audit.log.1")
    writer.write([record(), record()])
    writer.close(WAIT_S)
    assert [len(path.read_text().splitlines()), len((tmp_path / "audit.log.1").read_text().splitlines())] == [
        2,
        1,
    ]


class Stuck:
    """An output that waits, and then fails once."""

    def __init__(self) -> None:
        self.may_go = threading.Event()
        self.lines: list[str] = []
        self._has_failed = False

    def write(self, lines: Iterable[str]) -> None:
        assert self.may_go.wait(WAIT_S)
        if not self._has_failed:
            self._has_failed = True
            raise OSError("no space")
        self.lines += lines

    def close(self) -> None:
        """Nothing is open."""


def test_lines_that_do_not_fit_are_counted_and_reported() -> None:
    output, failures, news = Stuck(), list[OSError](), list[object]()
    writer = AuditWriter(output, failures.append, news.append, max_waiting=3)
    writer.write([record()] * 5)
    output.may_go.set()
    wait_until(lambda: writer.written_total == 3, "the lines after the failure", WAIT_S)
    writer.close(WAIT_S)
    assert (writer.dropped_total, len(failures)) == (2, 1)
    assert json.loads(output.lines[-1]) == {"dropped": 2}


def test_the_journal_gets_a_message_for_each_line(tmp_path: Path) -> None:
    path = str(tmp_path / "socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(path)
        journal.settimeout(WAIT_S)
        output = JournalOutput(path)
        output.write(['{"a":1}'])
        output.close()
        assert journal.recv(4096).split(b"\n")[0] == b'MESSAGE={"a":1}'


def test_a_file_that_cannot_be_opened(tmp_path: Path) -> None:
    os.symlink("/etc/passwd", tmp_path / "link")
    for path in (tmp_path / "no" / "file", tmp_path / "link"):
        with pytest.raises(OSError):
            FileOutput(str(path))


def test_a_read_of_the_log_finds_keys_in_ranges() -> None:
    from etcd_ctl.security.audit import concerns

    spans: Sequence[tuple[str | list[str], bool]] = [
        ("/app/db", True), ("/other", False), (["/app/", "/app0"], True), (["/", "\0"], True),
        (["/a", "/b"], True), (["/x", "/y"], False), (["/", "/app/"], False),
    ]  # fmt: skip
    assert [concerns(span, "/app/") for span, _ in spans] == [expected for _, expected in spans]


def test_the_tail_of_a_file_and_of_the_journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_server.runtime.audit.writer.TAIL_BYTES", 8)
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind("journal")
        for output in (FileOutput("audit"), JournalOutput("journal")):
            assert output.tail() == b""
            output.write(["first", "last"])
            assert output.tail() == b"st\nlast\n"
            output.close()
