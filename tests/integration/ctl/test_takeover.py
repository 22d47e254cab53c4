"""A running cluster is replaced by another one, from etcd to etcd-py and back, while a client writes."""

from __future__ import annotations

import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcd_client import Client, ops
from etcd_client.copies.takeover import Takeover
from etcd_client.errors import Corrupt, InputError
from etcd_server.api.proto import rpc_pb2
from tests.ctl import run_ctl
from tests.etcd_programs import newest_utility
from tests.integration.utl.test_restore_etcd import flags_of, run
from tests.live import Calls
from tests.servers import EtcdPy, Server
from tests.waiting import WAIT_S, wait_until

TTL_S = 600
PAUSE_S = 0.02
"""Between two writes, so that the copy can catch up on any machine."""
ETCD = newest_utility()
pytestmark = pytest.mark.skipif(ETCD is None, reason="no etcd with etcdutl is installed")


def start_pair(folder: Path, *, is_back: bool, is_compacted: bool = False) -> Iterator[tuple[Server, Server]]:
    """A source with some history, and a member that was restored from its snapshot. is_compacted: the last
    change is a deletion, and all history is gone, as in an idle store with automatic compaction."""
    assert ETCD is not None
    folders = [folder / "source", folder / "copy"]
    for each in folders:
        each.mkdir()
    real = [str(ETCD.folder / "etcd")]
    source: Server = EtcdPy(folders[0]) if is_back else Server(real, folders[0])
    copy: Server = Server(real, folders[1]) if is_back else EtcdPy(folders[1])
    try:
        source.start()
        with Client(source.url) as client:
            for number in range(20):
                client.put(f"old/{number % 7}", str(number))
            client.delete("old/3")
            client.put("leased", "old", lease=client.lease(TTL_S, lease_id=77))
            if is_compacted:
                client.compact(client.delete("old/4").revision)
            with (folder / "saved.db").open("wb") as file:
                client.snapshot(file)
        words = ("snapshot", "restore", folder / "saved.db", *flags_of(copy))
        if is_back:
            ETCD.run("etcdutl", *words)
        else:
            run(*words)
        copy.start()
        yield source, copy
    finally:
        source.stop()
        copy.stop()


@pytest.fixture(params=[False, True], ids=["to-etcd-py", "to-etcd"])
def servers(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Server, Server]]:
    yield from start_pair(tmp_path, is_back=request.param)


class Writer(threading.Thread):
    """Writes to the source, and to the copy after the source has refused a write and `moved` is set.

    written: the revision of each acknowledged value. pause_s: without an acknowledged write.
    """

    def __init__(self, source: Server, copy: Server) -> None:
        super().__init__(daemon=True)
        self.written: dict[str, int] = {}
        self.moved = threading.Event()
        self.pause_s = 0.0
        self._servers = source, copy

    def run(self) -> None:
        old, new = self._servers
        with Client(old.url) as client:
            lease = client.existing_lease(77)
            try:
                while not self.moved.wait(PAUSE_S):
                    self._write(client)
                    if len(self.written) % 50 == 0:
                        lease.keep_alive_once()
                self._write(client)  # On a busy machine, none may have been refused yet.
            except Corrupt:
                refused_s = time.monotonic()
        assert self.moved.wait(WAIT_S)
        with Client(new.url) as client:
            self._write(client)
            self.pause_s = time.monotonic() - refused_s
            client.existing_lease(77).keep_alive_once()

    def _write(self, client: Client) -> None:
        number = len(self.written)
        key = f"new/{number % 11}"
        if number % 10:
            self.written[f"{key}={number}"] = client.put(
                key, str(number), lease=77 if number % 3 else 0
            ).revision
        else:
            changes = [ops.delete(f"new/{(number + 1) % 11}"), ops.put(key, str(number))]
            self.written[f"{key}={number}"] = client.txn(success=changes).revision


def keeper_of(output: str) -> int:
    """The ID of the process that the command has left."""
    found = re.search(r"process (\d+) keeps", output)
    assert found, output
    return int(found[1])


def content(server: Server, revision: int) -> tuple[int, list[rpc_pb2.RangeResponse]]:
    """The hash of all keys with their history, and every past state."""
    with Calls(server.address) as calls:
        hashed = calls.call("/etcdserverpb.Maintenance/HashKV", rpc_pb2.HashKVRequest(revision=revision))
        return hashed.hash, [
            calls.everything(revision=number).kvs for number in range(revision // 2, revision + 1, 25)
        ]


def test_no_acknowledged_write_is_lost(
    servers: tuple[Server, Server], record_property: Callable[[str, object], None]
) -> None:
    source, copy = servers
    writer = Writer(source, copy)
    writer.start()
    wait_until(lambda: len(writer.written) > 200 or not writer.is_alive())
    done = run_ctl(source.url, "make-mirror", "--move", copy.url)
    writer.moved.set()
    assert done.returncode == 0, done.stderr
    os.kill(keeper_of(done.stdout), signal.SIGTERM)
    assert "has replaced the source at revision" in done.stdout
    writer.join(WAIT_S)
    assert not writer.is_alive() and writer.pause_s
    record_property("pause_s", round(writer.pause_s, 3))
    print(f"pause of the client: {writer.pause_s:.3f} s; {done.stdout}")
    last = max(writer.written.values())
    with Client(source.url) as client:
        client.accept_changes()
    assert content(source, last - 1) == content(copy, last - 1)
    with Client(copy.url) as client:
        for kv in client.get_prefix("new/").kvs:
            assert writer.written[f"{kv.key.decode()}={kv.value.decode()}"] == kv.mod_revision
        assert client.get("leased") is not None
        assert client.existing_lease(77).ttl_s == TTL_S


def test_a_copy_that_differs_is_refused_and_the_source_continues(servers: tuple[Server, Server]) -> None:
    with Client(servers[0].url) as source, Client(servers[1].url) as copy:
        with pytest.raises(InputError, match="same cluster"):
            Takeover(source, source).run()
        copy.put("foreign", "1")
        for _ in range(3):  # The source is behind the copy, at the same revision, and ahead of it.
            with pytest.raises(InputError, match="changes of its own"):
                Takeover(source, copy).run()
            source.put("a", "1")
        assert source.put("a", "3").revision


def test_a_snapshot_without_history(tmp_path: Path) -> None:
    for source, copy in start_pair(tmp_path, is_back=False, is_compacted=True):
        with Client(source.url) as old, Client(copy.url) as new:
            takeover = Takeover(old, new)
            running = threading.Thread(target=takeover.run, daemon=True)
            running.start()
            running.join(WAIT_S)
            assert not running.is_alive() and takeover.pause_s
            with pytest.raises(Corrupt):
                old.put("a", "1")
            assert new.put("a", "1").revision == takeover.revision + 1


def test_a_deletion_that_is_compacted_before_it_is_copied(
    servers: tuple[Server, Server], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A watch from the revision of a compaction is accepted, but the deletion may have no event."""
    with Client(servers[0].url) as source, Client(servers[1].url) as copy, ThreadPoolExecutor() as threads:

        def compact_meanwhile() -> tuple[int, ...]:
            request = rpc_pb2.CompactionRequest(revision=source.delete("old/4").revision, physical=True)
            with Calls(servers[0].address) as calls:
                calls.call("/etcdserverpb.KV/Compact", request)
            return ()

        monkeypatch.setattr(source, "leases", compact_meanwhile)
        try:
            with pytest.raises(InputError, match="has compacted its changes after revision"):
                threads.submit(Takeover(source, copy).run).result(WAIT_S)
            assert source.put("a", "1").revision
        finally:
            source.close()


def test_the_source_continues_if_the_answer_to_its_alarm_is_lost(
    servers: tuple[Server, Server], monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(servers[0].url) as source, Client(servers[1].url) as copy:
        refuse = source.refuse_changes

        def lose_answer() -> int:
            refuse()
            raise InputError("lost")

        monkeypatch.setattr(source, "refuse_changes", lose_answer)
        with pytest.raises(InputError, match="lost"):
            Takeover(source, copy).run()
        assert source.put("a", "1").revision

        # The alarm of a member whose data is damaged must stay.
        member_id = source.status().member_id
        with Calls(servers[0].address) as calls:
            alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=member_id, alarm="CORRUPT")
            calls.call("/etcdserverpb.Maintenance/Alarm", alarm)
            refuse()
            source.accept_changes()
            left = calls.call("/etcdserverpb.Maintenance/Alarm", rpc_pb2.AlarmRequest()).alarms
        assert [each.memberID for each in left] == [member_id]
