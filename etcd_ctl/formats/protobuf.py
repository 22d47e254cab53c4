"""`-w protobuf`: the response as the bytes of etcd's message, without a line feed."""

from __future__ import annotations

from etcd_client.admin.gateway import methods
from etcd_ctl.formats import Response, Unsupported
from etcd_ctl.grpc.messages import encoded


def text(response: Response, hexadecimal: bool) -> bytes:
    """The message. Raises Unsupported for lists of endpoints, which are no message."""
    if "rows" in response.message:
        raise Unsupported
    return encoded(methods()[response.method].response, response.message)
