"""A group's policy: the settings of its rollouts that stand once in the store, for all hosts. Pure."""

from __future__ import annotations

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

    def applied_to(self, own: Rollout) -> Rollout:
        """Return a host's settings with those of the policy in their place.

        The default policy replaces only the built-in values, and bake times that are shorter than its own.
        """
        settings, built_in = own, Rollout()
        for setting, fields in SETTINGS.items():
            is_chosen = values_of(own, setting) != values_of(built_in, setting)
            if not self.holds(setting) or (self.is_default and is_chosen and setting != "bake"):
                continue
            for field in fields:
                value = getattr(self, field)
                settings = replace(settings, **{field: getattr(built_in, field) if value is None else value})
        if self.is_default and settings.reload_bake_s is not None:
            settings = replace(settings, reload_bake_s=max(settings.reload_bake_s, own.bake_s))
        if self.is_default:
            settings = replace(settings, bake_s=max(settings.bake_s, own.bake_s))
        return settings


DEFAULT_POLICY = GroupPolicy(
    canaries=1, bake_s=30.0, reload_bake_s=3.0, concurrent_percent=25, on_failure="undo", is_default=True
)
"""That of a group which ``invite`` creates."""


def values_of(settings: Rollout, setting: str) -> tuple[object, ...]:
    """Return the fields of one of ``SETTINGS``."""
    return tuple(getattr(settings, field) for field in SETTINGS[setting])
