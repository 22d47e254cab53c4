"""The row `features` of `make bench-agent`: rollouts and whole files through each interface, in two sizes.

Three hosts run nginx with a tree of sites, and rehearse each change. The console and the library do not wait
for the hosts, and the library has no calls for rollouts.
"""

from __future__ import annotations

import json
import os
import statistics
import time
import urllib.request
from base64 import b64encode
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, NamedTuple
from urllib.error import HTTPError

from benchmarks.agent_group import LIMIT_S, Group, write_site
from benchmarks.agent_peer import family_cpu_s, seconds_until
from etcd_client import Client, changelog, changeset

SIZES = (80, 800)
_RESOURCE = "tree"
_POLL_S = 0.1


class Cost(NamedTuple):
    """The CPU time is that of the caller and of the member with its processes, without the hosts'."""

    took_s: float
    cpu_s: float


class _Caller:
    """Uses each feature of a group. Each write gives the first site a new version."""

    def __init__(self, group: Group, client: Client) -> None:
        self._group, self._client, self._versions = group, client, count(1)
        self._path = write_site(group.tree, 0, 0)
        self._key = group.key_of(self._path)

    def features(self) -> dict[str, Callable[[], object]]:
        """Return a function for each feature and interface, in an order in which each undo has a change."""
        group, client = self._group, self._client
        rollout = partial(group.control, "rollout")
        return {
            "command: put --wait": lambda: group.control("put", self._key, self._edited().decode(), "--wait"),
            "command: rollout undo --keys": partial(rollout, "undo", group.name, "--keys", "--yes"),
            "command: apply --files --wait": partial(self._apply, "--wait"),
            "command: apply --files --check": partial(self._apply, "--check", "--dry-run"),
            "command: rollout status": partial(rollout, "status", group.name),
            "command: rollout history": partial(rollout, "history", group.name),
            "console: write": self._write_in_console,
            "console: fleet": partial(self._ask, "fleet"),
            "console: earlier rollouts": partial(self._ask, "earlier"),
            "console: undo and restore the keys": self._undo_in_console,
            "library: put": lambda: client.put(self._key, self._edited()),
            "library: changeset of the tree": self._write_changeset,
            "library: changelog": lambda: list(changelog.log(client, f"/{group.name}/")),
        }

    def open_console(self) -> None:
        """Start the member's processes for the console, which no figure should include."""
        self._ask("fleet")
        self._ask("earlier")
        self._ask("check", changes=[])

    def _edited(self) -> bytes:
        return write_site(self._group.tree, 0, next(self._versions)).read_bytes()

    def _apply(self, *options: str) -> None:
        self._edited()
        self._group.apply(*options)

    def _ask(self, question: str, **fields: object) -> Any:
        body = json.dumps({"group": self._group.name, "resource": _RESOURCE, **fields}).encode()
        url, headers = (
            f"{self._group.server.url}/console/ask/{question}",
            {"Content-Type": "application/json"},
        )
        with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=LIMIT_S) as answer:
            return json.load(answer)["answer"]

    def _write_in_console(self) -> None:
        (stored,) = self._client.range(self._key).kvs
        value = b64encode(self._edited()).decode()
        self._ask("write", changes=[{"key": self._key, "value": value, "seen": stored.mod_revision}], note="")

    def _undo_in_console(self) -> None:
        latest = self._ask("review", latest={})["latest"]
        self._ask("undo", latest=latest, first=latest[_RESOURCE])

        def restores() -> bool:
            try:
                (choice,) = self._ask("restore", number=latest[_RESOURCE])["choices"]
            except HTTPError as refusal:  # The coordinator has not taken the undo yet.
                refusal.close()
                time.sleep(_POLL_S)
                return False
            self._ask("write", changes=choice["changes"], note="")
            return True

        seconds_until(restores, time.monotonic(), "the console offers to restore the keys")

    def _write_changeset(self) -> None:
        self._edited()
        group = self._group
        wanted = {group.key_of(path).encode(): path.read_bytes() for path in group.tree.rglob("*.conf")}
        changeset.write(self._client, changeset.plan(changeset.stored(self._client, wanted), wanted))


def _cpu_s(member: int) -> float:
    times = os.times()
    return time.process_time() + times.children_user + times.children_system + family_cpu_s(member)


def measure(group: Group, files: int, rounds: int) -> dict[str, Cost]:
    """Return the median cost of each feature."""
    costs: dict[str, list[Cost]] = defaultdict(list)
    with group.hosts(files, with_nginx=True), group.agents(), Client(group.server.url) as client:
        caller = _Caller(group, client)
        caller.open_console()
        for name, use in [*caller.features().items()] * rounds:
            revision = client.range(f"/{group.name}").revision
            begun_s, before_s = time.monotonic(), _cpu_s(group.server.pid)
            use()
            costs[name].append(Cost(time.monotonic() - begun_s, _cpu_s(group.server.pid) - before_s))
            if client.get_prefix(f"/{group.name}/", min_mod_revision=revision + 1).kvs:
                group.settle()
    return {name: Cost(*map(statistics.median, zip(*each, strict=True))) for name, each in costs.items()}
