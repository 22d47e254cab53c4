"""`etcd_client.transport` is now `etcd_client.connection.transport` and `.over_requests`."""

from etcd_client.connection.over_requests import RequestsTransport as RequestsTransport
from etcd_client.connection.transport import *  # noqa: F403
