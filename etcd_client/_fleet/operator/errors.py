"""Why an operator's command is refused although the store works. Each program chooses the exit statuses."""

from __future__ import annotations


class FleetError(Exception):
    """The root of these errors. Its text is one line for a person."""


class NotApplicable(FleetError):
    """The command names something that does not exist, or is not in a state for it. Nothing was written."""


class KeysNotRestored(FleetError):
    """The keys of an undone change cannot be put back safely. The hosts still go back."""
