"""`etcd_client.tls` is now `etcd_client.connection.tls` and `etcd_client.connection.refusals`."""

from typing import Any

from requests.adapters import HTTPAdapter

from etcd_client.connection.over_requests import lost_connection
from etcd_client.connection.refusals import handshake_problem
from etcd_client.connection.tls import Tls

__all__ = ["Tls", "TlsAdapter", "handshake_problem", "lost_connection"]


class TlsAdapter(HTTPAdapter):
    """Verifies another name than the URL's host. Unlike the client's own, it uses the session's files."""

    def __init__(self, server_name: str) -> None:
        self._server_name = server_name
        super().__init__()

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, **options, server_hostname=self._server_name)
