"""The metrics of what arrives at the ports: TLS, RPCs and logins. The rules of `tables/` apply."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from etcd_server.transport.metrics.histograms import HistogramValue
from etcd_server.transport.metrics.kinds import (
    Counter,
    DistributionPerRpc,
    Gauge,
    Labelled,
    PerRpc,
    PerRpcAndCode,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsMetrics:
    """TLS on all ports."""

    handshakes_refused: Annotated[
        int,
        Counter(
            "etcdpy_tls_handshakes_refused_total", "Connections refused before their first request, by TLS."
        ),
    ]
    certificate_days: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcdpy_tls_certificate_days_left",
            "gauge",
            ("file",),
            "Days until the certificate in a file expires; negative: it has expired.",
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class RpcMetrics:
    """gRPC. Only the methods that are served have samples."""

    grpc_received: Annotated[
        int, Counter("etcd_network_client_grpc_received_bytes_total", "Bytes of messages from gRPC clients.")
    ]
    grpc_sent: Annotated[
        int, Counter("etcd_network_client_grpc_sent_bytes_total", "Bytes of messages to gRPC clients.")
    ]
    rpcs_started: Annotated[Mapping[str, int], PerRpc("grpc_server_started_total", "RPCs started.")]
    rpcs_handled: Annotated[
        Mapping[tuple[str, int], int],
        PerRpcAndCode("grpc_server_handled_total", "RPCs completed, by status."),
    ]
    messages_received: Annotated[
        Mapping[str, int], PerRpc("grpc_server_msg_received_total", "Messages from clients.")
    ]
    messages_sent: Annotated[Mapping[str, int], PerRpc("grpc_server_msg_sent_total", "Messages to clients.")]
    rpc_durations: Annotated[
        Mapping[str, HistogramValue],
        DistributionPerRpc(
            "grpc_server_handling_seconds",
            "Time from the arrival of an RPC to its end; only with --metrics=extensive.",
        ),
    ]
    stream_failures: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_server_stream_failures_total",
            "counter",
            ("Type", "API"),
            "Streams that have ended with an error.",
        ),
    ]
    client_requests: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_server_client_requests_total",
            "counter",
            ("type", "client_api_version"),
            "gRPC calls by the version of the client library.",
        ),
    ]
    connections_refused: Annotated[
        int,
        Counter(
            "etcdpy_client_connections_refused_total",
            "Connections closed at once, because their listener had reached its share of the descriptors.",
        ),
    ]
    client_connections_left: Annotated[
        int, Gauge("etcdpy_client_connections_left", "How many more clients can connect now.")
    ]
    streams_reset: Annotated[
        int,
        Counter(
            "etcdpy_streams_reset_total",
            "HTTP/2 streams reset with an error, such as malformed headers; the log names the client.",
        ),
    ]
    internal_errors: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcdpy_internal_errors_total",
            "counter",
            ("request",),
            "Requests that failed because of a bug in etcd-py; the log has details.",
        ),
    ]
    """By the path of an RPC, or another name such as "page" and "frame"."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthMetrics:
    """Users and roles."""

    auth_revision: Annotated[
        int, Gauge("etcd_debugging_auth_revision", "Revision of the users and roles; changes increase it.")
    ]
    failed_logins: Annotated[
        int, Counter("etcdpy_failed_logins_total", "Logins with a wrong name or password.")
    ]
