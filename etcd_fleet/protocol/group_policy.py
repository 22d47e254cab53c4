"""A group's policy: the settings of its rollouts that stand once in the store, for all hosts. Pure."""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass, replace

from etcd_fleet.protocol.codec import SparseRecord
from etcd_fleet.protocol.policy import Rollout, Wave

SETTINGS = {
    "canary": ("canary", "canaries"),
    "waves": ("waves",),
    "bake": ("bake_s", "reload_bake_s"),
    "max_concurrent": ("max_concurrent", "concurrent_percent"),
    "max_failures": ("max_failures",),
    "on_failure": ("on_failure",),
}
"""The settings that a policy can hold, by their names in agent.toml, each with its fields."""


@dataclass(frozen=True, slots=True)
class GroupPolicy(SparseRecord):
    """Its settings have the fields of ``Rollout``. One whose fields are all None is left to the hosts."""

    canary: tuple[str, ...] | None = None
    canaries: int | None = None
    waves: tuple[Wave, ...] | None = None
    bake_s: float | None = None
    reload_bake_s: float | None = None
    max_concurrent: int | None = None
    concurrent_percent: int | None = None
    max_failures: int | None = None
    on_failure: str | None = None

    is_default: bool = False
    """Nobody has chosen it, so it must not take the place of what someone has chosen for the hosts."""
    by: str = ""
    """Who has written it, for people."""
    at: float = 0.0

    def holds(self, setting: str) -> bool:
        """Whether it has a value for one of ``SETTINGS``."""
        return any(getattr(self, field) is not None for field in SETTINGS[setting])

    def without(self, setting: str) -> GroupPolicy:
        """Return the policy that leaves one of ``SETTINGS`` to the hosts."""
        return replace(self, **dict.fromkeys(SETTINGS[setting]))  # type: ignore[arg-type]

    def yielding_to(self, hosts: Sequence[Rollout]) -> GroupPolicy:
        """Return what holds of the policy for these hosts: the default policy gives way to what they state.

        No host takes the canary, the bake time or the undo away from hosts that state none.
        """
        if not self.is_default:
            return self
        policy = replace(self, is_default=False)
        for setting in SETTINGS:
            hosts_needed = any if setting == "max_concurrent" else all  # Its built-in value is the lowest.
            if hosts_needed(is_stated(own, setting) for own in hosts):
                policy = policy.without(setting)
        if any(own.canary for own in hosts):
            policy = policy.without("canary")
        longest_s = max(own.bake_s for own in hosts)
        if policy.bake_s is not None:
            policy = replace(policy, bake_s=max(policy.bake_s, longest_s))
        if policy.reload_bake_s is not None:
            policy = replace(policy, reload_bake_s=max(policy.reload_bake_s, longest_s))
        return policy

    def applied_to(self, own: Rollout) -> Rollout:
        """Return a host's settings with those of the policy in their place."""
        policy, settings, built_in = self.yielding_to([own]), own, Rollout()
        for setting in filter(policy.holds, SETTINGS):
            for field in SETTINGS[setting]:
                value = getattr(policy, field)
                settings = replace(settings, **{field: getattr(built_in, field) if value is None else value})
        return settings


DEFAULT_POLICY = GroupPolicy(
    canaries=1, bake_s=30.0, reload_bake_s=3.0, concurrent_percent=25, on_failure="undo", is_default=True
)
"""That of a group for which nobody has set one."""


def values_of(settings: Rollout, setting: str) -> tuple[object, ...]:
    """Return the fields of one of ``SETTINGS``."""
    return tuple(getattr(settings, field) for field in SETTINGS[setting])


def is_stated(own: Rollout, setting: str) -> bool:
    """Whether a host's files state one of ``SETTINGS``."""
    return setting in own.stated_defaults or not _is_built_in(own, setting)


def with_stated(own: Rollout, names: Container[str]) -> Rollout:
    """Return a host's settings, after a table with these names was read into them."""
    stated = (setting for setting in SETTINGS if setting in names or setting in own.stated_defaults)
    return replace(own, stated_defaults=tuple(setting for setting in stated if _is_built_in(own, setting)))


def _is_built_in(settings: Rollout, setting: str) -> bool:
    """Whether one of ``SETTINGS`` has its built-in value."""
    return values_of(settings, setting) == values_of(Rollout(), setting)
