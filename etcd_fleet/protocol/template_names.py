"""The names under which a group knows its hosts' templates. Pure.

A name is ``TEXT.SETTINGS.URGENT``: the hashes of the templates' texts, of the settings of the resource file
that shape the files, and of its urgent patterns. Hosts with the same deployment share the first part; the
settings may contain a host's own labels.
"""

from __future__ import annotations

from collections.abc import Iterable


def text_hash(name: str) -> str:
    """Return the part of a name that identifies the templates' texts."""
    return name.partition(".")[0]


def shaping_name(name: str) -> str:
    """Return a template name without its last hash, that of the urgent patterns, which affect no file.

    The group's records use this shorter form.
    """
    return ".".join(name.split(".")[:2])


def is_among(deployed: str, good: str, names: Iterable[str]) -> bool:
    """Whether a host has received one of the deployments in ``names``, such as those that were stopped.

    ``deployed`` names the host's present templates, and ``good`` its last good ones. A name has one hash of
    the templates' text, and one of the resource file. If the text has changed, only its hash is compared,
    because the resource files can differ between hosts.
    """
    if not good or shaping_name(deployed) == shaping_name(good):
        return False
    if text_hash(deployed) != text_hash(good):
        return text_hash(deployed) in map(text_hash, names)
    return shaping_name(deployed) in map(shaping_name, names)
