"""Renders the body of /metrics from the tables in `tables/`.

The Prometheus library is slow to import, so a worker thread imports this module once the member serves.
"""

import os
import resource
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import get_type_hints

from prometheus_client import ProcessCollector

from etcd_server.transport.metrics.kinds import Kind, number
from etcd_server.transport.metrics.tables import MetricsSnapshot

NETWORK_STATISTICS = Path("/proc/self/net/netstat")
"""A sandbox may hide it."""

FIELDS: tuple[tuple[str, str, Kind], ...] = tuple(
    (table, name, hint.__metadata__[0])
    for table, table_class in get_type_hints(MetricsSnapshot).items()
    for name, hint in get_type_hints(table_class, include_extras=True).items()
)
"""(field of MetricsSnapshot, field of that table, metric)."""


class Metrics:
    """The metrics endpoint of one server.

    The text is made here, and not by the Prometheus library, which takes ten times as long: meanwhile the
    main loop has to share the interpreter.
    """

    def __init__(self) -> None:
        self._process = ProcessCollector(registry=None)
        self._pages = 0

    def render(self, snapshot: MetricsSnapshot) -> bytes:
        """The metrics in the text format of Prometheus. Reads /proc of this process."""
        self._pages += 1
        lines: list[str] = []
        for table, name, kind in FIELDS:
            samples = kind.samples(getattr(getattr(snapshot, table), name))
            lines += _lines(kind.name, kind.type, kind.help, samples)
        for name, of, text, value in chain(_process(self._process), _more_of_process()):
            lines += _lines(name, of, text, [("", {}, value)])
        # The scrapes themselves, as client_golang counts them.
        pages, in_flight = (
            "promhttp_metric_handler_requests_total",
            "promhttp_metric_handler_requests_in_flight",
        )
        lines += _lines(pages, "counter", "Scrapes by HTTP status.", [("", {"code": "200"}, self._pages)])
        lines += _lines(in_flight, "gauge", "Scrapes in progress.", [("", {}, 1)])
        return ("\n".join(lines) + "\n").encode()


def _lines(
    name: str, kind: str, text: str, samples: Iterable[tuple[str, dict[str, str], float]]
) -> list[str]:
    """A metric with its samples: suffix of the name, labels, value."""
    lines = [f"# HELP {name} {text}", f"# TYPE {name} {kind}"]
    for suffix, labels, value in samples:
        if labels:
            shown = ",".join([f'{label}="{_escaped(of)}"' for label, of in labels.items()])
            lines.append(f"{name}{suffix}{{{shown}}} {number(value)}")
        else:
            lines.append(f"{name}{suffix} {number(value)}")
    return lines


def _escaped(label: str) -> str:
    if "\\" in label or '"' in label or "\n" in label:
        return label.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
    return label


def _process(collector: ProcessCollector) -> Iterator[tuple[str, str, str, float]]:
    """process_*, and two of them under the additional names that etcd uses: name, type, help, value."""
    same = {"process_open_fds": "os_fd_used", "process_max_fds": "os_fd_limit"}
    for metric in collector.collect():
        for sample in metric.samples:
            yield sample.name, metric.type, metric.documentation, sample.value
            if sample.name in same:
                yield same[sample.name], metric.type, metric.documentation, sample.value


def _more_of_process() -> Iterator[tuple[str, str, str, float]]:
    """What etcd's library shows of a process, but that of Python does not: name, type, help, value.

    Threads take the place of Go's goroutines.
    """
    limit = resource.getrlimit(resource.RLIMIT_AS)[0]
    unlimited = 2**64 - 1
    text = "Largest size of virtual memory in bytes."
    yield (
        "process_virtual_memory_max_bytes",
        "gauge",
        text,
        unlimited if limit == resource.RLIM_INFINITY else limit,
    )
    found = _network_bytes(NETWORK_STATISTICS.read_text("ascii")) if NETWORK_STATISTICS.exists() else None
    if found is not None:
        received, sent = found
        text = "Bytes received by all processes in this network namespace."
        yield "process_network_receive_bytes_total", "counter", text, received
        text = "Bytes sent by all processes in this network namespace."
        yield "process_network_transmit_bytes_total", "counter", text, sent
    threads = len(os.listdir("/proc/self/task"))
    yield "go_goroutines", "gauge", "Threads of this process; it has no goroutines.", threads
    yield "go_threads", "gauge", "Threads of this process.", threads


def _network_bytes(netstat: str) -> tuple[int, int] | None:
    """Received and sent, from the two lines "IpExt:" with names and with values; None without these."""
    lines = [line.split() for line in netstat.splitlines() if line.startswith("IpExt:")]
    if len(lines) != 2:
        return None
    found = dict(zip(*lines, strict=True))
    return int(found["InOctets"]), int(found["OutOctets"])
