"""`etcd_client.registry` for asyncio."""

from __future__ import annotations

from collections.abc import AsyncIterator

from etcd_client.aio.client import Client
from etcd_client.aio.runtime import AsyncWith
from etcd_client.arguments import check
from etcd_client.registry import BaseRegistration, BaseService, Endpoint, NoEndpoint, endpoints_in

__all__ = ["Endpoint", "NoEndpoint", "Registration", "Service", "find"]


class Registration(BaseRegistration, AsyncWith):
    """A registration that a task keeps."""

    wait = BaseRegistration._wait
    stop = BaseRegistration._stop


class Service(BaseService, AsyncWith):
    """The endpoints of a service. `async with` loads them; `on_change` may be a coroutine function."""

    wait_for = BaseService._wait_for
    close = BaseService._close

    async def __aiter__(self) -> AsyncIterator[tuple[Endpoint, ...]]:
        endpoints = None
        while (endpoints := await self._after(endpoints)) is not None:
            yield endpoints


async def find(
    client: Client, prefix: str, *, other_formats: bool = True, exact_prefix: bool = False
) -> tuple[Endpoint, ...]:
    """The endpoints below `prefix` (end it with "/") now, by name. Raises as `Client.get_prefix`.

    other_formats, exact_prefix: as for a `Service`.
    """
    check(client=client, prefix=prefix, other_formats=other_formats, exact_prefix=exact_prefix)
    kvs = (await client.get_prefix(prefix)).kvs
    return endpoints_in(kvs, prefix, other_formats=other_formats, exact_prefix=exact_prefix)
