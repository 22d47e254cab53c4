"""The recorded list of etcd's metrics, and how metrics pages are read for comparisons with it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from fnmatch import fnmatch
from typing import NamedTuple

from tests.markdown import ROOT, code, read

_SAMPLE = re.compile(r"(\w+)(?:\{(.*)\})? (\S+)")
_LABEL = re.compile(r'(\w+)="([^"]*)"')


class Metric(NamedTuple):
    """One metric; labels: sorted, without that of the buckets."""

    name: str
    type: str
    labels: tuple[str, ...]


def _recorded() -> Iterator[tuple[Metric, tuple[str, ...]]]:
    for line in (ROOT / "tests/data/etcd_metrics.txt").read_text().splitlines():
        if not line.startswith("#"):
            name, kind, labels, *buckets = line.split()
            of = () if labels == "-" else tuple(labels.split(","))
            yield Metric(name, kind, of), tuple(buckets[0].split(",")) if buckets else ()


def _is_missing(name: str) -> bool:
    return any(fnmatch(name, pattern) for pattern in MISSING)


MISSING = code(read("docs/reference/metrics.md").rpartition("\n## ")[2])
"""Names of etcd whose absence docs/reference/metrics.md explains; "*" stands for any end."""
EVERY_NAME = frozenset(metric.name for metric, _ in _recorded())
METRICS = {metric.name: metric for metric, _ in _recorded() if not _is_missing(metric.name)}
"""The metrics that etcd-py shows, too."""
BUCKETS = {metric.name: buckets for metric, buckets in _recorded() if buckets and metric.name in METRICS}


def samples(page: str) -> Iterator[tuple[str, dict[str, str], float]]:
    """Name, labels and value of each line."""
    for line in page.splitlines():
        if not line.startswith("#"):
            match = _SAMPLE.fullmatch(line)
            assert match is not None, line
            yield match[1], dict(_LABEL.findall(match[2] or "")), float(match[3])


def types(page: str) -> dict[str, str]:
    """Type of each metric, with samples or without."""
    return dict(re.findall(r"^# TYPE (\S+) (\S+)$", page, re.MULTILINE))


def family(name: str, types_: dict[str, str]) -> str:
    """The metric to which a sample belongs."""
    base = re.sub("_(bucket|sum|count)$", "", name)
    return base if types_.get(base) == "histogram" else name


def metrics(page: str) -> set[Metric]:
    """All metrics that have a sample."""
    known = types(page)
    found = set()
    for name, labels, _ in samples(page):
        of = family(name, known)
        found.add(Metric(of, known[of], tuple(sorted(labels.keys() - {"le"}))))
    return found
