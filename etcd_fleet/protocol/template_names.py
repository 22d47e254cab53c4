"""The names under which a group knows its hosts' templates. Pure.

A name is ``TEXT.SETTINGS.URGENT``: the hashes of the templates' texts, of the settings of the resource file
that shape the files, and of its urgent patterns. Hosts with the same deployment share the first part; the
settings may contain a host's own labels.

Hosts may differ in their templates, so the last good state has those of each member. They are recorded like
a subtree with the root ``@MEMBER``.
"""

from __future__ import annotations

from collections.abc import Iterable


def text_hash(name: str) -> str:
    """Return the part of a name that identifies the templates' texts."""
    return name.partition(".")[0]


def is_template_name(name: str) -> bool:
    """Whether this is a name of templates, and not the placeholder of a host that does not know them."""
    return "." in name


def may_render_differently(one: str, other: str) -> bool:
    """Whether templates of these names can give different files. Urgent patterns have no effect on that."""
    return one.split(".")[:2] != other.split(".")[:2]


def is_among(deployed: str, good: str, names: Iterable[str]) -> bool:
    """Whether a host's ``deployed`` templates differ from its last ``good`` ones, and match one of ``names``.

    All arguments are template names, which consist of hashes. If the template text has changed, only the text
    is compared, because the settings can differ between hosts. Otherwise the settings are compared too.
    """
    if not good or not may_render_differently(deployed, good):
        return False
    if text_hash(deployed) != text_hash(good):
        return text_hash(deployed) in map(text_hash, names)
    return not all(may_render_differently(name, deployed) for name in names)


def templates_root(member: str) -> str:
    """Return the root under which the last good state has a member's templates."""
    return f"@{member}"


def is_templates_root(root: str) -> bool:
    """Whether a root of the last good state stands for a member's templates, and not for keys."""
    return root.startswith("@")


def host_of_templates_root(root: str) -> str:
    """Return the host in ``@HOST~SUFFIX``, the root of a member's templates."""
    return root.removeprefix("@").partition("~")[0]
