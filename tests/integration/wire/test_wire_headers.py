"""The headers that the requests of a connection share."""

from contextlib import closing
from http.client import HTTPConnection

from etcd_server.transport import _wire
from tests.integration.wire_support import owner
from tests.waiting import WAIT_S


def test_requests_with_the_same_headers_share_their_list() -> None:
    with owner() as served, closing(HTTPConnection(served.target, timeout=WAIT_S)) as connection:
        for body, headers in ((b"1", {}), (b"22", {}), (b"22", {"X": "y"})):
            connection.request("PUT", "/echo", body, headers)
            connection.getresponse().read()
        first, second, third = (served.wait_kind(_wire.HTTP, count=count)[4] for count in (1, 2, 3))
        assert first is second
        assert third == [*first, ("x", "y")]
