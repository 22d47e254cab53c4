"""The tables of the services' RPCs, which the engine uses."""

from __future__ import annotations

from etcd_server.api.methods import METHODS, Kind
from etcd_server.services.member.engine import HANDLERS, SERVED, SERVICES
from etcd_server.services.rpc.v2.keys import V2Keys


def test_each_rpc_is_in_one_table() -> None:
    for tables in ([service.rpcs for service in SERVICES], [service.streams for service in SERVICES]):
        paths = [path for table in tables for path in table]  # type: ignore[attr-defined]
        assert len(paths) == len(set(paths))


def test_the_tables_agree_with_the_api() -> None:
    streams = {path for service in SERVICES for path in service.streams} - {*V2Keys.streams}
    assert streams == {path for path in SERVED if METHODS[path].kind is not Kind.UNARY}
    # The messages of a stream may be calls that only members send.
    assert all(HANDLERS[path].leader_only for path in streams & {*HANDLERS})
