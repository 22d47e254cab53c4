"""The log lines about the work of the machine, and its durations."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from etcd_server.api.errors import Compacted, LeaseNotFound
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.runtime.logs import duration
from etcd_server.runtime.observer import OPERATIONS, MachineObserver
from etcd_server.transport.guard import LINES_PER_MINUTE
from etcd_server.transport.metrics.measurements import Measurements

PUT = rpc_pb2.PutRequest(key=b"/app/a", value=b"secret")


@pytest.fixture
def measured() -> Measurements:
    return Measurements()


def fields(record: logging.LogRecord) -> dict[str, Any]:
    return vars(record)


def test_a_slow_request_is_logged_without_its_value(
    measured: Measurements, caplog: pytest.LogCaptureFixture
) -> None:
    observer = MachineObserver(measured, warning_apply_s=0.0)
    observer.begin()
    observer.applied("put", [PUT, PUT], [(7, b"ab"), LeaseNotFound()])
    (record,) = caplog.records
    assert (record.levelname, record.getMessage()) == ("WARNING", "apply request took too long")
    assert fields(record)["request"] == 'put:<key:"/app/a" value_size:6> and 1 more'
    assert fields(record)["response"] == "size:2" and fields(record)["expected-duration"] == "0s"
    assert "secret" not in str(fields(record))
    assert measured.slow_applies == 1
    assert {labels: sum(value.counts) for labels, value in measured.apply_durations().items()} == {
        ("v3", "Put", "true"): 1,
        ("v3", "Put", "false"): 1,
    }


def test_a_slow_read_is_logged(measured: Measurements, caplog: pytest.LogCaptureFixture) -> None:
    observer = MachineObserver(measured, warning_apply_s=0.1)
    request = rpc_pb2.RangeRequest(key=b"a", range_end=b"b")
    observer.read(request, 0.09, (1, b""))
    assert not caplog.records
    observer.read(request, 1.25, Compacted())
    (record,) = caplog.records
    assert fields(record)["took"] == "1.25s" and fields(record)["prefix"] == "read-only range "
    assert fields(record)["request"] == 'range:<key:"a" range_end:"b">'
    assert fields(record)["error"] == Compacted.text


def test_slow_requests_do_not_fill_the_log(measured: Measurements, caplog: pytest.LogCaptureFixture) -> None:
    observer = MachineObserver(measured, warning_apply_s=0.1)
    for _ in range(100):
        observer.read(rpc_pb2.TxnRequest(), 1.0, (1, b""))
    assert len(caplog.records) == LINES_PER_MINUTE and measured.slow_applies == 100


def test_a_compaction_is_logged_when_it_is_finished(
    measured: Measurements, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    observer = MachineObserver(measured, warning_apply_s=1.0)
    observer.begin()
    observer.applied("compaction", [rpc_pb2.CompactionRequest(revision=9)], [(9, b"")])
    for is_finished in (False, True):
        observer.begin()
        observer.compacted(9, is_finished=is_finished)
    (record,) = caplog.records
    assert record.getMessage() == "finished scheduled compaction"
    assert fields(record)["compact-revision"] == 9
    assert sum(measured.compaction_step_ms.value().counts) == 2
    assert sum(measured.compaction_ms.value().counts) == 1 and measured.compacted_unix_s > 0


def test_every_kind_of_command_has_a_name(measured: Measurements) -> None:
    kinds = [field.name for field in command_pb2.Command.DESCRIPTOR.oneofs_by_name["kind"].fields]
    assert list(OPERATIONS) == kinds
    observer = MachineObserver(measured, warning_apply_s=1.0)
    for change in command_pb2.AuthCommand.DESCRIPTOR.oneofs_by_name["kind"].fields:
        command = command_pb2.AuthCommand()
        getattr(command, change.name).SetInParent()
        observer.applied("auth", [command], [(1, b"")])
    names = {name for name, _ in measured.applies}
    assert {"Authenticate", "AuthEnable", "AuthUserAdd", "AuthRoleGrantPermission"} <= names


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0s"),
        (0.00005, "50µs"),
        (0.1042, "104.2ms"),
        (1.5, "1.5s"),
        (100, "1m40s"),
        (3600.25, "1h0m0.25s"),
    ],
)
def test_durations_are_written_as_by_go(seconds: float, text: str) -> None:
    assert duration(seconds) == text
