"""Masks stored values that may be secrets, in a plan that leaves the host. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from etcd_agent.masking.redact import Secrets
from etcd_agent.model.results import Entry
from etcd_client._tools.sealed_text import has_sealed_text


def undeclared_secrets(
    entries: Mapping[str, Entry], hidden: Collection[str], new: Collection[bytes], paths: Collection[str]
) -> Secrets:
    """Return the values of the ``hidden`` keys. Other values, the ``new`` ones and paths stay readable."""
    # Pieces of a hidden address would otherwise mask the similar address that the change is about.
    shown = [*new, *(entry.value for key, entry in entries.items() if key not in hidden)]
    return Secrets(
        lambda: (
            entry.value
            for key, entry in entries.items()
            if key in hidden and not has_sealed_text(entry.value)
        ),
        lambda: (*entries, *paths, *(value.decode("utf-8", "replace") for value in shown)),
    )
