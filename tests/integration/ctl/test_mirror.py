"""make-mirror: a copy in another cluster, both ways between etcd and etcd-py, through outages."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_client import Client, Compacted, ops
from etcd_client.copies.mirror import Mirror
from etcd_client.errors import InputError
from tests.servers import Server, available_servers, start_server
from tests.waiting import WAIT_S, wait_until

_PAIRS = [("3.5", "etcd-py"), ("etcd-py", "3.4")]
PAIRS = [pair for pair in _PAIRS if set(pair) <= set(available_servers())]


@pytest.fixture(params=PAIRS, ids="-to-".join)
def servers(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[Server]]:
    started = []
    try:
        for number, kind in enumerate(request.param):
            (tmp_path / str(number)).mkdir()
            started.append(start_server(kind, tmp_path / str(number)))
        yield started
    finally:
        for server in started:
            server.stop()


def values(client: Client, prefix: str) -> dict[bytes, bytes]:
    return {kv.key: kv.value for kv in client.get_prefix(prefix).kvs}


def test_a_copy_follows_its_source(servers: list[Server]) -> None:
    source, copy = (Client(server.url) for server in servers)
    source.put("/a/1", "one")
    source.put("/a/2", "two")
    source.put("/b", "not copied")
    mirror = Mirror(source, copy, prefix="/a/", destination_prefix="/copy/", most_operations=2)
    thread = threading.Thread(target=mirror.run, daemon=True)
    thread.start()
    wait_until(lambda: values(copy, "") == {b"/copy/1": b"one", b"/copy/2": b"two"})
    source.txn(success=[ops.put(f"/a/{name}", "x") for name in "345"])
    source.delete("/a/1")
    wait_until(
        lambda: values(copy, "") == {b"/copy/2": b"two"} | {f"/copy/{name}".encode(): b"x" for name in "345"}
    )
    servers[1].kill()
    last = source.put("/a/2", "while the copy was away").revision
    servers[1].start()
    wait_until(lambda: mirror.revision == last)
    assert values(copy, "/copy/2") == {b"/copy/2": b"while the copy was away"}
    source.close()
    thread.join(WAIT_S)
    copy.close()


def test_a_mirror_continues_from_a_revision(servers: list[Server]) -> None:
    with Client(servers[0].url) as source, Client(servers[1].url) as copy:
        source.put("/a", "1")
        last = source.put("/a", "2").revision
        mirror = Mirror(source, copy, revision=last)
        thread = threading.Thread(target=mirror.run, daemon=True)
        thread.start()
        wait_until(lambda: mirror.revision == last)
        assert values(copy, "") == {b"/a": b"2"} and mirror.copied == 1
        with pytest.raises(InputError, match="same cluster"):
            Mirror(source, source, prefix="/a", destination_prefix="/a/copy").run()
        assert set(values(source, "")) == {b"/a"}
        source.put("/a", "3")
        source.compact(last + 1)
        with pytest.raises(Compacted):
            Mirror(source, copy, revision=last).run()
        source.close()
        thread.join(WAIT_S)
