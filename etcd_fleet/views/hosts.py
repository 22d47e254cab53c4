"""The hosts' reports as a table, a summary and a document. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from etcd_common.display import printable
from etcd_common.display.columns import padded, widths
from etcd_common.display.streams import Styled, joined, styled
from etcd_fleet.operator.problems import problems_on
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.reports import (
    HostReports,
    ResourceReport,
    held_in,
    held_of,
    is_only_held,
    warnings_of,
)

_COLOURS = {
    State.APPLIED: "green",
    State.FAILED: "red",
    State.ROLLED_BACK: "red",
    State.DRIFTED: "magenta",
    State.NOT_RUNNING: "yellow",
}
_REFUSED_RELOAD = "it has refused its new configuration or templates; `check-config` on the host says why"


def age(seconds: float) -> str:
    """Format a duration with at most two units: "850 ms", "42 s", "3 min 12 s", "12 d 4 h"."""
    if seconds < 0.9995:
        return f"{max(0, round(seconds * 1000))} ms"
    whole = round(seconds)
    for unit_s, unit, part_s, part in ((86400, "d", 3600, "h"), (3600, "h", 60, "min"), (60, "min", 1, "s")):
        if whole >= unit_s:
            rest = whole % unit_s // part_s
            return f"{whole // unit_s} {unit}" + (f" {rest} {part}" if rest else "")
    return f"{whole} s"


def summary(hosts: Sequence[HostReports]) -> str:
    """Return a line such as "50 hosts, 49 alive; 100 resources: 97 APPLIED, 2 WAITING_SLOT, 1 FAILED"."""
    states = Counter(str(report.get("state", "?")) for host in hosts for report in host.resources.values())
    alive = sum(host.is_alive for host in hosts)
    counts = ", ".join(f"{count} {state}" for state, count in states.most_common())
    return f"{len(hosts)} hosts, {alive} alive; {states.total()} resources: {printable(counts) or 'none'}"


def held_lines(hosts: Sequence[HostReports]) -> Iterator[str]:
    """Yield a line for each held write."""
    return (printable(str(problem)) for problem in problems_on(held_in(hosts)))


def rows(hosts: Sequence[HostReports], now: float) -> Iterator[tuple[str, ...]]:
    """Yield the cells of the table: the titles, and a row for each resource of each host."""
    yield ("HOST", "ALIVE", "RESOURCE", "STATE", "FOR", "REVISION", "FILES", "NOTE")
    for host in hosts:
        alive = "yes" if host.is_alive else "no"
        refusal = _REFUSED_RELOAD if host.has_refused_reload else ""
        if not host.resources:
            yield (host.name, alive, "", "", "", "", "", refusal or "has no resource")
        for name, report in host.resources.items():
            since = report.get("since")
            yield (
                host.name,
                alive,
                name,
                str(report.get("state", "?")),
                age(now - since) if isinstance(since, int | float) and 0 < abs(since) < 2**63 else "",
                str(report.get("revision", "?")),
                str(report.get("hash", ""))[:8],
                "; ".join(filter(None, [_note(report), refusal])),
            )


def _note(report: ResourceReport) -> str:
    """Return the last column: held parts, the error, a pending reload, drift and warnings."""
    held = ", ".join(dict.fromkeys(part.name for part in held_of(report)))
    notes = [held and f"held: {held}"]
    if report.get("error") and not is_only_held(report):
        notes.append(str(report["error"]))
    elif report.get("state") == State.UNKNOWN:
        notes.append("it has not read its keys, or cannot; `status` on the host says why")
    if report.get("reload_pending"):
        notes.append("reload pending")
    if isinstance(report.get("drift"), list | tuple) and report["drift"]:
        notes.append(f"changed externally: {', '.join(map(str, report['drift']))}")
    notes += warnings_of(report)
    return "; ".join(filter(None, notes))


def table(cells: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yield rows as aligned lines, the first in bold. Control characters are escaped."""
    cells = [[printable(text) for text in row] for row in cells]
    sizes = widths(row[:-1] for row in cells)
    for number, row in enumerate(cells):
        aligned = [padded(text, size) for text, size in zip(row, sizes, strict=False)]
        if number == 0:
            yield styled("  ".join([*aligned, row[-1]]).rstrip(), bold=True)
        else:
            yield Styled(joined("  ", [*map(_coloured, aligned), row[-1]]).rstrip())


def _coloured(cell: str) -> str:
    """Colour a cell that is "no" or a resource's state."""
    word = cell.strip()
    if word == "no":
        return styled(cell, fg="red")
    if word in State.__members__:
        return styled(cell, fg=_COLOURS.get(State(word), "yellow"))
    return cell


def fleet_document(hosts: Sequence[HostReports]) -> dict[str, Any]:
    """Return what ``fleet --json`` prints: the reports of the store, with ``alive`` and ``well`` added."""
    return {
        "hosts": [
            {
                "host": host.name,
                "alive": host.is_alive,
                "well": host.well,
                **(host.about or {}),
                "resources": host.resources,
            }
            for host in hosts
        ]
    }
