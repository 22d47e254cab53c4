"""Finds the files that a service loads from a folder of whole files, although no key has them."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection

from etcd_agent.apply.files.plan import Plan
from etcd_agent.errors import CheckError, ReloadError, fit_for_all
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.access import Use
from etcd_agent.model.settings import Resource
from etcd_fleet.protocol.reports import BY_HAND

_MOST_NAMED = 3


def warnings(
    resource: Resource, plan: Plan, plugins: PluginSet, of_others: Callable[[], Collection[str]]
) -> tuple[str, ...]:
    """Return a warning if the service loads files from a managed directory that do not come from any key.

    This concerns directories whose files are copied from keys. ``of_others`` returns the paths of other
    resources' files, which do not count.
    """
    folders = tuple(f"{each.top}/" for each in resource.templates if each.copied_key and each.for_each)
    if not folders or resource.drift == "ignore":
        return ()
    files = {each.dest: each.after.content for each in plan.actions if each.after}
    try:
        services = plugins.gather("agent_access", resource=resource, files=files, removed=plan.removed)
    except (CheckError, ReloadError):  # The check reports it.
        return ()
    read = {os.path.normpath(it.target) for each in services for it in each.accesses if it.use is Use.READ}
    # `adopt` leaves a link to another folder alone, as in nginx's modules-enabled.
    unknown = {path for path in read.difference(plan.target.files, plan.removed) if path.startswith(folders)}
    found = {path for path in unknown if os.path.isfile(path) and not os.path.islink(path)}
    if not (strays := sorted(found and found.difference(of_others()))):
        return ()
    more = f" and {len(strays) - _MOST_NAMED} more" if strays[_MOST_NAMED:] else ""
    text = f"{BY_HAND}the service loads {', '.join(strays[:_MOST_NAMED])}{more}, which no key has"
    return (fit_for_all(f"{text}: commit such a file, move it out of the directory, or delete it"),)
