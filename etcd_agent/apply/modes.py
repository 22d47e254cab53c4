"""The choices that steer a pass."""

from __future__ import annotations

import enum


class Timing(enum.Enum):
    """When the service may be reloaded."""

    NOW = enum.auto()
    LATER = enum.auto()
    """It is too early, so a later pass does it. If the fleet must permit the change, the files wait too."""


class Override(enum.Enum):
    """The precautions that a pass leaves out. Checks are never among them."""

    NONE = enum.auto()
    GUARDS = enum.auto()
    """The guards about content: the rollout group has accepted this version before."""
    UNDO = enum.auto()
    """The same guards, but the old values are probed like a change, because they may have stopped working."""
    ALL = enum.auto()
    """``apply --force``: those guards, a trigger and a hold. It also reloads if no file has changed."""
    BAKE = enum.auto()
    """As ALL, for a bake time that is repeated. The service is reloaded only if a file has changed."""

    @property
    def is_forced(self) -> bool:
        """Whether it is ALL or BAKE: the pass applies even what is held, or awaits a trigger."""
        return self in (Override.ALL, Override.BAKE)
