"""What the steps of one pass work with."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from etcd_agent.apply.files.checks import Checker
from etcd_agent.apply.files.swap import Swap
from etcd_agent.apply.rules.seen import Policy
from etcd_agent.apply.rules.siblings import Sibling
from etcd_agent.apply.service.control import Service
from etcd_agent.apply.service.inspector import Inspector
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.prober import Prober
from etcd_agent.apply.service.reloads import Reloads
from etcd_agent.apply.service.service_watch import ServiceWatch
from etcd_agent.apply.service.urgent_keys import UrgentKeys
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.locks import DestinationLocks
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.gate import Gate
from etcd_agent.model.settings import Resource


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """The parts of one pass over one resource.

    ``gate``: that of the resource's rollout group, if the host needs its permission. ``on_swap`` is called
    before files are replaced. ``tidy`` removes what an idle resource does not need.
    """

    resource: Resource
    policy: Policy
    plugins: PluginSet
    files: FileSystem
    state: StateFolder
    memory: Memory
    checker: Checker
    swap: Swap
    inspector: Inspector
    service: Service
    prober: Prober | None
    """None if probes are off."""
    reloads: Reloads
    service_watch: ServiceWatch
    gate: Gate | None
    locks: DestinationLocks | None
    clock: Callable[[], float]
    on_swap: Callable[[], None]
    tidy: Callable[[], None]
    siblings: Callable[[], list[Sibling]]
    is_forced: Callable[[Sequence[str]], bool]
    """Tells whether an operator has forced the change on the host's group, although these targets fail."""
    urgent: UrgentKeys | None
    """None for a pass without keys."""

    def changed_by_programs(self, before: Content, after: Content) -> list[str]:
        """Return the keys of programs that have changed, if nothing else makes the two contents differ."""
        return self.urgent.changed_by_programs(before, after) if self.urgent else []

    def never_goes_back(self, before: Content, after: Content) -> bool:
        """Whether the change is by programs, and has no new key that a person may have given a lease."""
        is_new = self.urgent is not None and self.urgent.has_new_leased_keys(before, after)
        return not is_new and self.is_by_programs(before, after)

    def is_by_programs(self, before: Content, after: Content) -> bool:
        """Whether the files ``before`` and ``after`` differ only by keys that programs update.

        It is false if a key with a lease has replaced a value that had no lease.
        """
        if self.urgent is None or self.urgent.overrides(before, after):
            return False
        return bool(self.urgent.changed_by_programs(before, after))
