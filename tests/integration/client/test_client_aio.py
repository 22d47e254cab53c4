"""`etcd_client.aio` has the names and signatures of `etcd_client`, and its transport the same errors."""

from __future__ import annotations

import asyncio
import inspect
import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import etcd_client
from etcd_client import aio, registry
from tests.integration.secure_support import SecureEtcd, protect
from tests.limits import REQUEST_S, expiring
from tests.servers import Server, free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S

ONLY_BLOCKING = {"keys_v2", "pages"}
PROTOCOLS = {"__enter__": "__aenter__", "__exit__": "__aexit__", "__next__": "__anext__"}
PAIRS = [
    (getattr(blocking, name), getattr(other, name))
    for blocking, other in ((etcd_client, aio), (registry, aio.registry))
    for name in other.__all__
    if inspect.isclass(getattr(other, name)) and getattr(blocking, name) is not getattr(other, name)
]


def parameters(function: Any) -> list[tuple[str, object, object]]:
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]


def test_the_same_names() -> None:
    assert aio.__all__ == etcd_client.__all__
    with_blocks = {name for name in aio.__all__ if hasattr(getattr(aio, name), "__enter__")}
    assert not with_blocks and len(PAIRS) == 16


@pytest.mark.parametrize(("blocking", "other"), PAIRS, ids=[each.__name__ for each, _ in PAIRS])
def test_the_same_methods(blocking: type, other: type) -> None:
    public = {name for name in dir(blocking) if not name.startswith("_")} - ONLY_BLOCKING
    assert public == {name for name in dir(other) if not name.startswith("_")}
    for name in (*public, "__init__"):
        method = getattr(blocking, name)
        if inspect.isfunction(method):
            assert parameters(method) == parameters(getattr(other, name)), name
        if hasattr(method, "__wrapped__"):
            assert method.__wrapped__ is getattr(other, name), "the logic is written once"
    for name, async_name in PROTOCOLS.items():
        assert hasattr(blocking, name) == hasattr(other, async_name)


def test_a_client_of_the_other_kind_is_refused() -> None:
    with pytest.raises(TypeError, match=r"expected an etcd_client\.Client, got one of etcd_client\.aio"):
        etcd_client.LiveConfig(aio.Client(), "/app/")
    with pytest.raises(TypeError, match=r"expected an etcd_client\.aio\.Client, got one that blocks"):
        aio.Follow(etcd_client.Client(), "/app/")


@pytest.mark.parametrize(
    "answer", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{", b"nonsense\r\n\r\n", None]
)
def test_a_write_without_an_answer_is_not_sent_again(answer: bytes | None) -> None:
    """The connection ends before or within the answer; with None the server is silent."""
    received: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.readuntil(b"}"))
        writer.write(await reader.read() if answer is None else answer)
        writer.close()

    async def main() -> None:
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as listener:
            url = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"
            async with aio.Client(url, timeout_s=expiring(0.3) if answer is None else REQUEST_S) as client:
                # A loaded machine can miss the short limit while it connects.
                late = (aio.Unreachable,) if answer is None else ()
                with pytest.raises((aio.OutcomeUnknown, *late)):
                    await client.put("k", "v")

    asyncio.run(main())
    assert len(received) <= 1


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Issuer:
    return Issuer(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, authority: Issuer) -> Iterator[Server]:
    """With https and users."""
    certificate, key = authority.issue("server")
    flags = ["--cert-file", certificate, "--key-file", key, "--bcrypt-cost", "4"]
    with SecureEtcd("etcd-py", tmp_path_factory.mktemp("server"), flags=flags, https=True) as running:
        protect(running, ca_file=authority.ca, timeout_s=WAIT_S)
        yield running


def client_of(url: str, authority: Issuer, user: str = "app", **options: Any) -> aio.Client:
    options = {"ca_file": authority.ca} | options
    return aio.Client(url, user=user, password=f"{user}'s password", **options)


def test_calls_with_https_a_user_and_a_dead_endpoint(server: Server, authority: Issuer) -> None:
    async def main() -> None:
        async with client_of(f"127.0.0.1:{free_ports(1)[0]},{server.url}", authority) as client:
            await client.put("/app/t")
            client._session._tokens._token = "expired.1"
            await asyncio.gather(*(client.put(f"/app/t{number}") for number in range(8)))
            assert (await client.delete_prefix("/app/t")).deleted == 9
            with pytest.raises(aio.PermissionDenied):
                await client.get("/other")
            async with await client.lease(60) as lease:
                assert await lease.keep_alive_once() == 60
            assert await client.leases() == ()
        with pytest.raises(aio.Closed):
            await client.get("/app/t")
        async with client_of(server.url, authority, "root") as client:
            await client.snapshot(file := io.BytesIO())
            assert file.tell() and (await client.status()).is_leader

    asyncio.run(main())


def test_why_there_is_no_connection(server: Server, authority: Issuer, tmp_path: Path) -> None:
    async def refusal(url: str, **options: Any) -> str:
        async with client_of(url, authority, **options) as client:
            with pytest.raises(aio.Unreachable) as caught:
                await client.status(url)
        return caught.value.text

    async def main() -> None:
        assert await refusal(f"127.0.0.1:{free_ports(1)[0]}") == "cannot connect: Connection refused"
        assert "the server expects TLS" in await refusal(server.address)
        assert "issuer" in await refusal(server.url, ca_file=Issuer(tmp_path, "other").ca)
        assert "other.example" in await refusal(server.url, server_name="other.example")

    asyncio.run(main())


def test_a_watch_resumes_after_a_time_limit_and_ends_with_its_client(
    server: Server, authority: Issuer
) -> None:
    async def main() -> None:
        async with asyncio.timeout(WAIT_S), client_of(server.url, authority) as client:
            first = await client.put("/app/w", "1")
            watch = client.watch("/app/w", start_revision=first.revision)
            assert (await anext(watch)).revision == first.revision
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(watch), expiring(0.01))
            assert not watch.connected
            await client.put("/app/w", "2")
            assert [event.kv.value for event in (await anext(watch)).events] == [b"2"]
            waiting = asyncio.ensure_future(anext(watch, "ended"))
            await client.get("/app/w")
        assert await waiting == "ended"

    asyncio.run(main())


def test_live_configuration_and_services(server: Server, authority: Issuer) -> None:
    async def main() -> None:
        changes: asyncio.Queue[aio.Changes] = asyncio.Queue()
        async with asyncio.timeout(WAIT_S), client_of(server.url, authority) as client:
            await client.put("/app/c/a", "1")
            async with aio.LiveConfig(client, "/app/c/", changes.put) as config:
                assert dict(config) == {"a": "1"}
                assert await config.wait_for((await client.put("/app/c/b", "2")).revision, WAIT_S)
                assert (await changes.get()).changed == {"b": "2"}
            async with aio.registry.Service(client, "/app/web/") as web:
                states = aiter(web)
                assert await anext(states) == ()
                async with aio.registry.Registration(client, "/app/web/one", "10.0.0.1:80", ttl_s=60):
                    assert await anext(states) == await aio.registry.find(client, "/app/web/") != ()
                assert await anext(states) == ()
            assert await anext(states, None) is None
        assert [task for task in asyncio.all_tasks() if "/app/" in task.get_name()] == []

    asyncio.run(main())
