"""The metrics of a member, an agent and the gRPC proxy, with the help that each serves."""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from typing import get_type_hints

from prometheus_client.parser import text_string_to_metric_families

from etcd_agent.daemon.metrics import Metrics
from etcd_server.proxy.http_routes import METRICS as OF_PROXY
from etcd_server.transport.metrics import kinds
from etcd_server.transport.metrics.exposition import FIELDS
from etcd_server.transport.metrics.tables import MetricsSnapshot
from tools.reference.markup import code, codes, joined, plain, table

_HEAD = ("metric", "type", "meaning")
_OF_AN_RPC = ("grpc_service", "grpc_method", "grpc_type")


def of_member() -> str:
    """Return a section for each table of the server. Its docstring gives the heading, and then a remark."""
    blocks = []
    for name, table_class in get_type_hints(MetricsSnapshot).items():
        title, _, remark = (inspect.getdoc(table_class) or "").partition(".")
        metrics = (kind for of, _, kind in FIELDS if of == name)
        rows = (_row(each.name, each.type, each.help, _labels(each)) for each in metrics)
        blocks += [f"### {plain(title)}", plain(remark), table(_HEAD, rows)]
    return joined(*blocks)


def _labels(kind: kinds.Kind) -> tuple[str, ...]:
    match kind:
        case kinds.Info():
            return (kind.label,)
        case kinds.Labelled() | kinds.Distributions():
            return kind.labels
        case kinds.Distribution():
            return tuple(name for name, _ in kind.labels)
        case kinds.PerRpc() | kinds.DistributionPerRpc():
            return _OF_AN_RPC
        case kinds.PerRpcAndCode():
            return (*_OF_AN_RPC, "grpc_code")
    return ()


def _row(name: str, kind: str, text: str, labels: Iterable[str] = ()) -> tuple[str, str, str]:
    by = codes(labels)
    return code(name), kind, plain(text) + (f" By {by}." if by else "")


def of_agent() -> str:
    """Return the table of the agent. Its help names the labels, because a metric without samples has none."""
    families = text_string_to_metric_families(Metrics().page(None).decode())
    rows = (
        _row(each.name + "_total" * (each.type == "counter"), each.type, each.documentation)
        for each in families
        if each.name.startswith("etcd") and not each.name.endswith("_created")
    )
    return table(_HEAD, sorted(rows))


def of_proxy() -> str:
    """Return the table of the gRPC proxy."""
    return table(_HEAD, (_row(name, each.type, each.help) for name, each in OF_PROXY.items()))
