"""The kinds of metrics. Each converts the value of a field in `tables/` to samples."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import inf

from etcd_server.api.errors import Code
from etcd_server.api.methods import METHODS
from etcd_server.transport.metrics.histograms import HistogramValue

Samples = Iterator[tuple[str, dict[str, str], float]]
"""Suffix of the name, labels, value."""


@dataclass(frozen=True, slots=True)
class Gauge:
    """A number that can increase and decrease. None is not known yet and has no sample."""

    name: str
    help: str
    type: str = field(default="gauge", init=False)

    def samples(self, value: float | None) -> Samples:
        if value is not None:
            yield "", {}, float(value)


@dataclass(frozen=True, slots=True)
class Counter:
    """A number that only increases while the process runs."""

    name: str
    help: str
    type: str = field(default="counter", init=False)

    def samples(self, value: float) -> Samples:
        yield "", {}, float(value)


@dataclass(frozen=True, slots=True)
class Info:
    """A text as the label of a gauge with the value 1. An empty text is not known yet and has no sample."""

    name: str
    label: str
    help: str
    type: str = field(default="gauge", init=False)

    def samples(self, value: str) -> Samples:
        if value:
            yield "", {self.label: value}, 1.0


@dataclass(frozen=True, slots=True)
class Labelled:
    """Numbers by the values of their labels."""

    name: str
    type: str
    labels: tuple[str, ...]
    help: str

    def samples(self, value: Mapping[tuple[str, ...], float]) -> Samples:
        for values, number in value.items():
            yield "", dict(zip(self.labels, values, strict=True)), float(number)


@dataclass(frozen=True, slots=True)
class Distribution:
    """A histogram with constant labels."""

    name: str
    help: str
    labels: tuple[tuple[str, str], ...] = ()
    type: str = field(default="histogram", init=False)

    def samples(self, value: HistogramValue) -> Samples:
        return _distribution(dict(self.labels), value)


@dataclass(frozen=True, slots=True)
class Distributions:
    """Histograms by the values of their labels."""

    name: str
    labels: tuple[str, ...]
    help: str
    type: str = field(default="histogram", init=False)

    def samples(self, value: Mapping[tuple[str, ...], HistogramValue]) -> Samples:
        for values, histogram in value.items():
            yield from _distribution(dict(zip(self.labels, values, strict=True)), histogram)


def _distribution(labels: dict[str, str], value: HistogramValue) -> Samples:
    total = 0
    for bound, count in zip((*value.bounds, inf), value.counts, strict=True):
        total += count
        yield "_bucket", {**labels, "le": number(bound)}, float(total)
    yield "_sum", labels, value.sum
    yield "_count", labels, float(total)


def number(value: float) -> str:
    """Formatted as by Go, because Prometheus identifies a bucket by this text, and scripts compare values."""
    if value == inf:
        return "+Inf"
    text = repr(value).removesuffix(".0")
    if abs(value) < 1e6 or "e" in text:
        return text
    whole, _, fraction = text.partition(".")
    sign = "-" if value < 0 else ""
    digits = (whole.removeprefix("-") + fraction).rstrip("0")
    point = "." if len(digits) > 1 else ""
    return f"{sign}{digits[0]}{point}{digits[1:]}e+{len(whole) - len(sign) - 1:02}"


@dataclass(frozen=True, slots=True)
class PerRpc:
    """Numbers by gRPC path."""

    name: str
    help: str
    type: str = field(default="counter", init=False)

    def samples(self, value: Mapping[str, int]) -> Samples:
        for path, number in value.items():
            yield "", _RPC_LABELS[path], float(number)


@dataclass(frozen=True, slots=True)
class DistributionPerRpc:
    """Histograms by gRPC path."""

    name: str
    help: str
    type: str = field(default="histogram", init=False)

    def samples(self, value: Mapping[str, HistogramValue]) -> Samples:
        for path, histogram in value.items():
            yield from _distribution(_RPC_LABELS[path], histogram)


@dataclass(frozen=True, slots=True)
class PerRpcAndCode:
    """Numbers by gRPC path and status code.

    etcd shows all codes of all methods from the start, about 850 lines that are mostly 0. Here a code appears
    once it has occurred; OK is always present.
    """

    name: str
    help: str
    type: str = field(default="counter", init=False)

    def samples(self, value: Mapping[tuple[str, int], int]) -> Samples:
        for (path, code), number in value.items():
            yield "", {"grpc_code": GO_CODES[code], **_RPC_LABELS[path]}, float(number)


Kind = (
    Gauge
    | Counter
    | Info
    | Labelled
    | Distribution
    | Distributions
    | PerRpc
    | PerRpcAndCode
    | DistributionPerRpc
)
"""A metric: its name, type and help, and the conversion of its value to samples."""

_RPC_LABELS: Mapping[str, dict[str, str]] = {
    path: {"grpc_method": rpc.method, "grpc_service": rpc.service, "grpc_type": rpc.kind.value}
    for path, rpc in METHODS.items()
}
# The names of Go: "FailedPrecondition" for FAILED_PRECONDITION, with two exceptions.
GO_CODES: Mapping[int, str] = {
    **{code: code.name.title().replace("_", "") for code in Code},
    Code.OK: "OK",
    Code.CANCELLED: "Canceled",
}
