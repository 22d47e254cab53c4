"""What tests the changes of a resource, and when its certificates expire. Pure."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

_LONGEST_NOTICE_S = 21 * 86_400


class NextChange(enum.StrEnum):
    """What the next change of a resource will run into after an upgrade of the agent. Reports contain the
    values.
    """

    REWRITES = "rewrites"
    """The files are those of another release, and this release renders other files from the same keys."""
    REFUSED = "refused"
    """The keys in force break a rule, so the next change must correct them."""


@dataclass(frozen=True, slots=True)
class ServedCertificate:
    """A certificate in a resource's file. Times are in seconds since the epoch."""

    file: str
    begins: int
    expires: int

    @property
    def overdue(self) -> int:
        """When its renewal is late. ACME clients renew while a third of the lifetime is left."""
        return self.expires - min(_LONGEST_NOTICE_S, (self.expires - self.begins) // 4)


@dataclass(frozen=True, slots=True)
class Protection:
    """What is really tried with the files of a resource, whichever tables its settings have."""

    guards: tuple[str, ...] = ()
    """Such as "probe" and "health check"."""
    is_untested: bool = False
    """It follows keys, and nothing tests whether their values work."""
    untried: tuple[str, ...] = ()
    """The targets whose probe cannot be tried, each with the cause."""
    certificates: tuple[ServedCertificate, ...] = ()
    next_change: NextChange | None = None

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> Protection:
        """Return the value of a JSON object in the agent's status."""
        return cls(
            tuple(document["guards"]),
            document["is_untested"],
            tuple(document["untried"]),
            tuple(ServedCertificate(**each) for each in document["certificates"]),
            NextChange(document["next_change"]) if document.get("next_change") else None,
        )

    def __str__(self) -> str:
        text = f"guarded by: {', '.join(self.guards) or 'nothing'}"
        return f"{text}; neither a probe nor a health check tests its values" if self.is_untested else text
