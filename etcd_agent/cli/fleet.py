"""``etcd-py-agent fleet``: all hosts at a glance, from their reports in the store.

The views are pure: keys in, lines or a JSON document out. A host is alive while the key with its lease
exists; its last reports stay readable afterwards. Colours appear on a terminal only (and not with NO_COLOR),
numbers have units, and the exit status tells scripts whether all is well.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

import click

from etcd_agent.cli.person import as_person, client_of
from etcd_agent.cli.support import CHANGES
from etcd_agent.cli.terminal import echo, json_option, progress
from etcd_agent.errors import ConfigError, StoreError, printable
from etcd_agent.fleet.report import host_key, parse
from etcd_agent.model.results import State
from etcd_agent.model.settings import AgentConfig
from etcd_client import Client, EtcdError, Follow, KeyValue
from etcd_common.display.columns import padded, widths
from etcd_common.display.streams import Styled, joined, styled

_REDRAW_S = 1.0
_COLOURS = {
    State.APPLIED: "green",
    State.FAILED: "red",
    State.ROLLED_BACK: "red",
    State.DRIFTED: "magenta",
    State.NOT_RUNNING: "yellow",
}


@dataclass(frozen=True, slots=True)
class Host:
    """The reports of a host. ``about`` None: its agent is not alive, or has stopped."""

    name: str
    about: Mapping[str, Any] | None = None
    resources: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)

    @property
    def well(self) -> bool:
        return self.about is not None and all(map(is_well, self.resources.values()))


def is_well(report: Mapping[str, Any]) -> bool:
    """Applied, reloaded, and not changed since."""
    return (
        report.get("state") == State.APPLIED and not report.get("reload_pending") and not report.get("drift")
    )


def hosts_of(prefix: str, kvs: Iterable[KeyValue]) -> list[Host]:
    """The hosts that have reported under ``prefix``, by name."""
    about: dict[str, Mapping[str, Any]] = {}
    resources: dict[str, dict[str, Mapping[str, Any]]] = {}
    for kv in kvs:
        parts = kv.key.decode("utf-8", "replace").removeprefix(f"{prefix}/").split("/")
        name = unquote(parts[0])
        if len(parts) == 1:
            about[name] = parse(kv.value)
        elif len(parts) == 2:
            resources.setdefault(name, {})[unquote(parts[1])] = parse(kv.value)
    return [
        Host(name, about.get(name), dict(sorted(resources.get(name, {}).items())))
        for name in sorted({*about, *resources})
    ]


def age(seconds: float) -> str:
    """``"850 ms"``, ``"42 s"``, ``"3 min 12 s"``, ``"5 h 3 min"``, ``"12 d 4 h"``: two units at most."""
    if seconds < 0.9995:
        return f"{max(0, round(seconds * 1000))} ms"
    whole = round(seconds)
    for unit_s, unit, part_s, part in ((86400, "d", 3600, "h"), (3600, "h", 60, "min"), (60, "min", 1, "s")):
        if whole >= unit_s:
            rest = whole % unit_s // part_s
            return f"{whole // unit_s} {unit}" + (f" {rest} {part}" if rest else "")
    return f"{whole} s"


def summary(hosts: Sequence[Host]) -> str:
    """``"50 hosts, 49 alive; 100 resources: 97 APPLIED, 2 WAITING_SLOT, 1 FAILED"``."""
    states = Counter(str(report.get("state", "?")) for host in hosts for report in host.resources.values())
    alive = sum(host.about is not None for host in hosts)
    counts = ", ".join(f"{count} {state}" for state, count in states.most_common())
    return f"{len(hosts)} hosts, {alive} alive; {states.total()} resources: {printable(counts) or 'none'}"


def rows(hosts: Sequence[Host], now: float) -> Iterator[tuple[str, ...]]:
    """The cells of the table, one line for each resource of each host."""
    yield ("HOST", "ALIVE", "RESOURCE", "STATE", "FOR", "REVISION", "FILES", "NOTE")
    for host in hosts:
        alive = "yes" if host.about is not None else "no"
        if not host.resources:
            yield (host.name, alive, "", "", "", "", "", "has no resource")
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
                _note(report),
            )


def _note(report: Mapping[str, Any]) -> str:
    notes = [str(report.get("error") or "")]
    if report.get("state") == State.UNKNOWN and not notes[0]:
        notes.append("it has not read its keys, or cannot; `status` on the host says why")
    if report.get("reload_pending"):
        notes.append("reload pending")
    if isinstance(report.get("drift"), list | tuple) and report["drift"]:
        notes.append(f"changed externally: {', '.join(map(str, report['drift']))}")
    if isinstance(report.get("warnings"), list):
        notes += map(str, report["warnings"])
    return "; ".join(note for note in notes if note)


def table(cells: Sequence[Sequence[str]]) -> Iterator[str]:
    """Aligned columns; the last one runs on. Control characters in the reports of hosts are escaped."""
    cells = [[printable(text) for text in row] for row in cells]
    sizes = widths(row[:-1] for row in cells)
    for number, row in enumerate(cells):
        first = [padded(text, size) for text, size in zip(row, sizes, strict=False)]
        if number == 0:
            yield styled("  ".join([*first, row[-1]]).rstrip(), bold=True)
        else:
            yield Styled(joined("  ", [*map(_coloured, first), row[-1]]).rstrip())


def _coloured(text: str) -> str:
    word = text.strip()
    if word == "no":
        return styled(text, fg="red")
    if word in State.__members__:
        return styled(text, fg=_COLOURS.get(State(word), "yellow"))
    return text


def fleet_document(hosts: Sequence[Host]) -> dict[str, Any]:
    """What ``--json`` prints: the reports of the store, with ``alive`` and ``well`` added."""
    return {
        "hosts": [
            {
                "host": host.name,
                "alive": host.about is not None,
                "well": host.well,
                **(host.about or {}),
                "resources": host.resources,
            }
            for host in hosts
        ]
    }


# --- commands ---------------------------------------------------------------------------------------------


watch_option = click.option("--watch", is_flag=True, help="show every change, until interrupted")


@click.command()
@json_option
@watch_option
@click.option("--forget", metavar="HOST", help="remove the reports of a host that no longer exists")
@as_person
def fleet(config: AgentConfig, as_json: bool, watch: bool, forget: str | None) -> None:
    """Show all hosts that report to the store.

    Exit status 0: all live and all resources are applied; 6: something is not well; 4: no store.
    """
    prefix = config.report.prefix
    with client_of(config) as client:
        if forget is not None:
            _forget(client, prefix, forget)
        elif watch:
            for _ in redraws(client, [f"{prefix}/"], as_json):
                _show(read_hosts(client, prefix), prefix, as_json, compact=True)
        else:
            sys.exit(_show(read_hosts(client, prefix), prefix, as_json))


def read_hosts(client: Client, prefix: str) -> list[Host]:
    """The hosts that have reported under ``prefix``. Raises EtcdError."""
    with progress("reading the reports of the hosts"):
        return hosts_of(prefix, client.get_prefix(f"{prefix}/").kvs)


def _show(hosts: Sequence[Host], prefix: str, as_json: bool, *, compact: bool = False) -> int:
    """Print the fleet; the exit status."""
    if as_json:
        document = fleet_document(hosts)
        click.echo(json.dumps(document, separators=(",", ":")) if compact else json.dumps(document, indent=1))
    elif hosts:
        for line in (*table(list(rows(hosts, time.time()))), "", summary(hosts)):
            echo(line)
    else:
        echo(f"no host has reported under {prefix}; is report.enabled set on them?", err=True)
    return 0 if hosts and all(host.well for host in hosts) else CHANGES


def redraws(client: Client, prefixes: Sequence[str], as_json: bool) -> Iterator[None]:
    """Yields when the view has to be drawn: at the start, after each change below the prefixes, and on a
    terminal every second. Ends only by an interruption, or by an error such as a lost permission.
    """
    changed, ended = threading.Event(), threading.Event()
    troubles: list[EtcdError] = []

    def follow(prefix: str) -> None:
        try:
            for _ in Follow(client, prefix):
                changed.set()
        except EtcdError as error:
            troubles.append(error)
        ended.set()
        changed.set()

    for prefix in prefixes:
        threading.Thread(target=follow, args=(prefix,), name="fleet", daemon=True).start()
    terminal = sys.stdout.isatty() and not as_json
    while True:
        changed.wait(_REDRAW_S if terminal else None)
        changed.clear()
        if ended.is_set():
            raise troubles[0] if troubles else StoreError("store: the watch has ended")
        if terminal:
            click.clear()
        yield
        if not terminal and not as_json:
            click.echo()
        ended.wait(0.1)  # show changes that arrive together at once


def _forget(client: Client, prefix: str, host: str) -> None:
    key = host_key(prefix, host)
    if client.get(key) is not None:
        raise ConfigError(f"{host} is alive and would report again; stop its agent first")
    deleted = client.delete_prefix(f"{key}/").deleted
    if not deleted:
        raise ConfigError(f"{host} has not reported under {prefix}")
    echo(f"{host} is forgotten, with {deleted} report{'' if deleted == 1 else 's'}")
