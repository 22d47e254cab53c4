"""Keeps a broken registered instance from its clients, and from failing the health check of a change.

A registration is never rolled back. So in an upstream with a health check, an instance is marked as down
while it fails a request that another server passes. A comment in the file records that across restarts; what
is in memory is learnt again.
"""

from __future__ import annotations

import random
import re
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from etcd_agent import Adapted, Applied, CheckError, Resource, Snapshot, UpstreamCheck, View, surroundings
from etcd_client._discovery import drain

from ..common import registered, resolver
from . import check_requests, fields, inclusion, site_requests
from .configuration import Configuration
from .server_answers import Answers

LEFT_OUT = "# This instance fails the health check:\n    "
_SERVER = re.compile(
    rf"^    (?P<mark>{re.escape(LEFT_OUT)})?server (?P<address>[^\s;]+)(?P<options>[^;\n]*);"
    r"(?P<comment> # (?P<name>\S+))?",
    re.MULTILINE,
)
_PATIENCE_S = 0.2
"""How long a pass waits for the answers of all servers together."""
_ASK_AGAIN_S = 2.0
_SITE_INTERVAL_S = 10.0
_KEY_MEMORY_S = 600.0
_WITNESSES = 3
_MOST_WARNINGS = 5


@dataclass(slots=True)
class _Upstream:
    """What is known about an upstream whose servers may be registered."""

    answers: Answers
    instances: Mapping[str, str] = field(default_factory=dict)
    """The key of each registered address."""
    key_seen_s: Mapping[str, float] = field(default_factory=dict)
    """When each registration was last there, so that its end is not taken for a person's change."""
    site_due_s: float = 0.0


_upstreams: dict[tuple[str, UpstreamCheck], _Upstream] = {}


# Leaving instances out.


def adapt(
    view: View, snapshot: Snapshot, conf: str, files: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> Adapted:
    """Mark the broken instances in ``files``, whose host names are resolved. Asks doubtful instances."""
    due = inclusion.files_of_checks(view.resource, files)
    if not due:
        return Adapted({})
    keys = registered.registrations(view, fields.PLUGIN).keys
    texts, earlier = resolver.texts(files), resolver.texts(previous)
    lists = {check: _ServerList(texts[dest], earlier.get(dest, ""), keys) for check, dest in due.items()}
    if not _has_proposed_values(snapshot):
        _ask(view, lists, conf, files)
    adapted, warnings = {}, []
    for check, servers in lists.items():
        if not servers.instances:
            continue
        upstream = _upstreams.get((view.resource.name, check))
        answers = upstream.answers if upstream else Answers(None, 0.0)
        if left_out := servers.to_leave_out(answers):
            adapted[due[check]] = servers.text_without(left_out)
        lines = list(servers.warnings(answers, left_out))[:_MOST_WARNINGS]
        warnings += [f"upstream {check.upstream}: {line}" for line in lines]
    return Adapted(resolver.contents(adapted), tuple(warnings))


def _has_proposed_values(snapshot: Snapshot) -> bool:
    """Whether this is a preview of values that are not in the store, whose addresses may be anyone's."""
    entries = snapshot.entries.values()
    return any(entry.mod_revision == snapshot.revision + 1 and not entry.leased for entry in entries)


def _ask(
    view: View, lists: Mapping[UpstreamCheck, _ServerList], conf: str, files: Mapping[str, bytes]
) -> None:
    """Update what is known about each upstream, and wait briefly for the answers of its servers."""
    resource, services = view.resource, registered.Instances(view, fields.PLUGIN)
    requests = requests_to_servers(
        [check for check, servers in lists.items() if servers.instances], conf, files
    )
    now_s, asked = time.monotonic(), []
    for check, servers in lists.items():
        name = (resource.name, check)
        if not (servers.instances or name in _upstreams or services.watches("", check.upstream)):
            continue
        fresh = Answers(requests.get(check), resource.health.timeout_s)
        upstream = _upstreams.setdefault(name, _Upstream(fresh, site_due_s=now_s + _ASK_AGAIN_S))
        if (upstream.answers.request, upstream.answers.timeout_s) != (fresh.request, fresh.timeout_s):
            upstream.answers = fresh
        answers, upstream.instances = upstream.answers, servers.instances
        recent = {key: at_s for key, at_s in upstream.key_seen_s.items() if now_s - at_s < _KEY_MEMORY_S}
        upstream.key_seen_s = recent | dict.fromkeys(servers.instances.values(), now_s)
        answers.keep_only(servers.active)
        asked.append((answers, answers.ask(servers.to_ask(answers), _ASK_AGAIN_S)))
        if answers.request is not None and now_s >= upstream.site_due_s:
            upstream.site_due_s = now_s + _SITE_INTERVAL_S
            threading.Thread(
                target=surroundings.carried(_check_site), args=(check, answers, servers.active), daemon=True
            ).start()
    for answers, addresses in asked:
        answers.wait(addresses, now_s + _PATIENCE_S)


def requests_to_servers(
    checks: Collection[UpstreamCheck], conf: str, files: Mapping[str, bytes]
) -> dict[UpstreamCheck, UpstreamCheck]:
    """Return the checks as nginx passes them on."""
    if not checks:
        return {}
    # Parsing thousands of servers would take most of the time.
    sites = {dest: b"" if inclusion.servers_key(content) else content for dest, content in files.items()}
    try:
        return site_requests.passed_on(Configuration.shared(conf, sites), checks)
    except CheckError:  # The check of the files reports it.
        return {}


def _check_site(check: UpstreamCheck, answers: Answers, addresses: list[str]) -> None:
    """Find instances that have broken since they registered. The next pass leaves them out."""
    if check_requests.failure(check, check_requests.request_count(addresses), answers.timeout_s):
        answers.ask(addresses)


def _active(text: str) -> list[re.Match[str]]:
    """Return the lines of the servers that get clients."""
    return [line for line in _SERVER.finditer(text) if "down" not in line["options"].split()]


class _ServerList:
    """An upstream's rendered file beside its file on disk. ``keys`` are the registrations by address."""

    def __init__(self, text: str, on_disk: str, keys: Mapping[str, str]) -> None:
        self._text, self._on_disk = text, on_disk
        names = {line["address"]: line["name"] or line["address"] for line in _active(text)}
        self.active = list(names)
        self.instances = {address: keys[name] for address, name in names.items() if name in keys}

    @cached_property
    def _serving(self) -> set[str]:
        return {line["address"] for line in _active(self._on_disk)}

    @cached_property
    def _marked(self) -> set[str]:
        return {line["address"] for line in _SERVER.finditer(self._on_disk) if line["mark"]}

    def _broken(self, answers: Answers) -> set[str]:
        """Return the instances that harm clients, or that have not worked since they were left out."""
        marked = self._marked & self.instances.keys() if answers.request is not None else ()
        unproven = (address for address in marked if not answers.works(address))
        return {*filter(answers.harms_clients, self.instances), *unproven}

    def to_ask(self, answers: Answers) -> list[str]:
        """Return the new and the broken instances, after some servers to compare them with."""
        new = {address for address in self.instances.keys() - self._serving if not answers.works(address)}
        doubtful = new | self._broken(answers)
        others = [address for address in self.active if address not in doubtful]
        if not doubtful or any(map(answers.works, others)):
            return sorted(doubtful)
        return [*random.sample(others, min(_WITNESSES, len(others))), *sorted(doubtful)]

    def to_leave_out(self, answers: Answers) -> set[str]:
        """Return the broken instances if another server works. Otherwise the request may be at fault."""
        broken = self._broken(answers)
        others = [address for address in self.active if address not in broken]
        if any(map(answers.works, others)):
            return broken
        return set() if all(map(answers.failure, others)) else broken & self._marked

    def text_without(self, addresses: Collection[str]) -> str:
        """Return the rendered text, in which these servers are down."""

        def marked(line: re.Match[str]) -> str:
            if line["address"] not in addresses or "down" in line["options"].split():
                return line[0]
            return f"    {LEFT_OUT}server {line['address']}{line['options']} down;{line['comment'] or ''}"

        return _SERVER.sub(marked, self._text)

    def warnings(self, answers: Answers, left_out: Collection[str]) -> Iterator[str]:
        """Yield a line for each broken instance. A warning also makes the agent repeat the pass."""
        broken = self._broken(answers)
        for address in sorted(broken):
            effect = "is left out" if address in left_out else "stays, since no other server is known to work"
            reason = answers.failure(address) or "has failed the health check"
            yield f"the instance {self.instances[address]} {effect} ({address} {reason})"
        if any(map(answers.is_pending, self.instances.keys() - broken)):
            yield "an instance has not answered the health check yet"


# Whose fault a failing check is.


def needs_no_check(resource: Resource, check: UpstreamCheck, text: str, applied: Applied) -> bool:
    """Whether only registrations could fail the check of the upstream, whose file has this text.

    That is so if people have not changed the upstream, and each server that they have put works.
    """
    upstream = _with_urgent_instances(resource, check)
    if upstream is None:
        return False
    own_keys = (key for key in applied.keys if f"{fields.FOLDERS['http']}/{check.upstream}/" in key)
    registrations = upstream.key_seen_s.keys() - applied.overrides
    if any(key not in registrations and not drain.is_mark(key) for key in own_keys):
        return False
    active = {line["address"] for line in _active(text)}
    fixed, answers = active - upstream.instances.keys(), upstream.answers
    if active and fixed == active:
        return False
    answers.ask(fixed, _ASK_AGAIN_S)
    answers.wait(fixed, time.monotonic() + _PATIENCE_S)
    return all(map(answers.works, fixed))


def is_fault_of_instances(resource: Resource, check: UpstreamCheck, text: str) -> bool:
    """After a failed check: whether some of the servers fail, and all of those are registered instances."""
    upstream = _with_urgent_instances(resource, check)
    active = {line["address"] for line in _active(text)}
    if upstream is None or active.isdisjoint(upstream.instances):
        return False
    answers = upstream.answers
    answers.ask(active)
    answers.wait(active, time.monotonic() + answers.timeout_s)
    failing = {address for address in active if not answers.works(address)}
    return bool(failing) and failing != active and failing <= upstream.instances.keys()


def _with_urgent_instances(resource: Resource, check: UpstreamCheck) -> _Upstream | None:
    """Return what is known about an upstream, unless the resource stages registrations as other changes."""
    is_urgent = resource.rollout.auto_urgent and resource.trigger is None
    return _upstreams.get((resource.name, check)) if is_urgent else None
