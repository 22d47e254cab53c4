"""Plans the protections that ``join``, ``adopt`` and ``init`` give to a new host, and that this host lacks.

No step changes a service's files, or a value that the settings state.
"""

from __future__ import annotations

import glob
import os
import re
import tomllib
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import tomlkit

from etcd_agent.adopt import backup as backups
from etcd_agent.adopt.adopter import Adopter, Request
from etcd_agent.adopt.draft import Draft, checked_upstreams, with_checks
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.errors import AgentError, StoreError
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_agent.systemd.drop_in import FOR_OTHER_USER
from etcd_agent.upgrade.back import plan_return
from etcd_agent.upgrade.edits import Edits
from etcd_agent.upgrade.settings_text import has_setting

_PROBE = "\n# A change waits while what it points to does not work.\n[probe]\n"
_COMPARED = {
    **dict.fromkeys(("nginx", "haproxy"), "a new server answers worse than those in use"),
    "database": "a new user lacks a right of the old user",
}
_WRITABLE = re.compile(r"(?m)^([ \t]*ReadWritePaths[ \t]*=)((?:\\\n|.)*)")
_WORD = re.compile(r"""(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s\\])+""")


def plan_upgrade(place: AgentPlace, config: AgentConfig, store: Store) -> Edits:
    """Plan the edits. This sends requests to the sites of an adopted nginx. Raises AgentError."""
    edits = Edits()
    plan_return(edits, config)
    _answer_plans(edits, config)
    for resource in config.resources:
        if resource.is_confd:  # confd may still read the same file
            continue
        _make_folders_after_boot(edits, resource)
        _add_probe(edits, resource)
        _add_comparison(edits, resource)
        _add_full_bake(edits, resource)
        _warn_of_second_section(edits, resource)
        _log_in_as_service(edits, place.drop_in_path(config, resource.name), resource)
        if _is_adopted_nginx(config, resource, edits.text_of(resource.source)):
            _check_sites(edits, Draft(place, edits.text_of(place.path)), store, resource)
    folder = os.path.dirname(place.drop_in_path(config, "any"))
    for path in sorted(filter(os.path.isfile, glob.glob(f"{glob.escape(folder)}/*.conf"))):
        reason = "put a dash before each of ReadWritePaths: the agent starts although a folder is missing"
        edits.change(path, with_optional_paths(edits.text_of(path)), reason)
    return edits


def with_optional_paths(drop_in: str) -> str:
    """Return a drop-in with a dash before each path of ``ReadWritePaths=``."""

    def optional(word: re.Match[str]) -> str:
        return re.sub(r"""^(["']?)(?=[/+%])""", r"\1-", word[0])

    return _WRITABLE.sub(lambda line: line[1] + _WORD.sub(optional, line[2]), drop_in)


def _answer_plans(edits: Edits, config: AgentConfig) -> None:
    path, setting = config.source, "rollout.answer_plans"
    text = edits.text_of(path)
    is_stated = any(has_setting(tomllib.loads(text), name) for name in (setting, "plan.enabled"))
    if config.credentials.is_from_invitation and config.rollout.group and not is_stated:
        reason = f"set {setting}: the host answers --check"
        edits.change(path, with_settings(text, {setting: True}, path), reason)


def _add_probe(edits: Edits, resource: Resource) -> None:
    text = edits.text_of(resource.source)
    if resource.ranges and not has_setting(tomllib.loads(text), "probe"):
        reason = "add [probe]: a change waits while it points to something that does not work, or has no keys"
        edits.change(resource.source, text.rstrip("\n") + "\n" + _PROBE, reason)


def _add_comparison(edits: Edits, resource: Resource) -> None:
    path, text = resource.source, edits.text_of(resource.source)
    document = tomllib.loads(text)
    harms = [harm for plugin, harm in _COMPARED.items() if resource.settings(plugin) is not None]
    if harms and has_setting(document, "probe") and not has_setting(document, "probe.compare"):
        reason = f"set probe.compare: a change waits while {harms[0]}"
        edits.change(path, with_settings(text, {"probe.compare": True}, path), reason)


def _add_full_bake(edits: Edits, resource: Resource) -> None:
    path, text, setting = resource.source, edits.text_of(resource.source), "resource.full_bake"
    is_proxy = any(resource.settings(plugin) is not None for plugin in ("nginx", "haproxy"))
    is_verified = is_proxy or (resource.settings("database") or {}).get("pgbouncer")
    document = tomllib.loads(text)
    is_watched = resource.plugins or document.keys() & {"reload", "health"}
    if resource.rollout.group and is_watched and not is_verified and not has_setting(document, setting):
        reason = "set full_bake: a value that crashes the service after its reload stops at the canary"
        edits.change(path, with_settings(text, {setting: True}, path), reason)


def _warn_of_second_section(edits: Edits, resource: Resource) -> None:
    """Name the header that ``init`` of 0.6.0 has added to pgbouncer.ini."""
    if not (resource.settings("database") or {}).get("pgbouncer"):
        return
    for path in sorted({Path(each.dest).with_name("pgbouncer.ini") for each in resource.templates}):
        with suppress(OSError):  # pgbouncer's main file may be anywhere.
            before, header, _ = path.read_bytes().partition(b";; For etcd-py-agent.\n[pgbouncer]\n")
            if header and re.search(rb"(?m)^\s*(\[pgbouncer]|%include)", before):
                edits.warnings.append(
                    f"{path}: its second [pgbouncer] resets your settings, at a restart also listen_addr: "
                    "move the settings below it into the first, remove that line, and reload pgbouncer"
                )


def _log_in_as_service(edits: Edits, drop_in: str, resource: Resource) -> None:
    if resource.settings("database") is None or not resource.reload.unit or not os.path.isfile(drop_in):
        return
    if "CapabilityBoundingSet" not in (text := edits.text_of(drop_in)):
        lines = f"\n[Service]\nCapabilityBoundingSet={' '.join(FOR_OTHER_USER)}\n"
        reason = "let the agent change its user: the probe logs in as the user of the service"
        edits.change(drop_in, text.rstrip("\n") + lines, reason)


def _make_folders_after_boot(edits: Edits, resource: Resource) -> None:
    document: Any = tomlkit.parse(edits.text_of(resource.source))
    for template, table in zip(resource.templates, document["template"], strict=True):
        folder = os.path.dirname(template.dest)
        if Path(os.path.realpath(folder)).parent.is_relative_to("/run") and "make_directories" not in table:
            table["make_directories"] = True
            reason = f"set make_directories: each boot removes {folder}"
            edits.change(resource.source, document.as_string(), reason)


def _is_adopted_nginx(config: AgentConfig, resource: Resource, text: str) -> bool:
    """Whether ``adopt`` has written the resource file, here or on the host from which it was copied."""
    if resource.settings("nginx") is None:
        return False
    return "nginx:servers.inc" in text or backups.latest(config.state_dir, resource.name) is not None


def _check_sites(edits: Edits, draft: Draft, store: Store, resource: Resource) -> None:
    """Add the missing health checks of the upstreams that follow keys. No further upstream is adopted."""
    path, text = resource.source, edits.text_of(resource.source)
    if checked_upstreams(text) is None:
        text = text.rstrip("\n") + "\n\n[health.upstreams]\n"
    if with_checks(text, ()) is None:
        edits.warnings.append(f"{path} has an inline table for health; write it as [health], and run again")
        return
    request = Request("nginx", resource.name, None, {}, None, use_keys=False, addresses=False, services=None)
    try:
        adopter = Adopter(draft, store, request)
        adoption = adopter.with_health_checks(replace(adopter.plan(), text=text)).adoption
    except StoreError:
        raise
    except AgentError as error:
        edits.warnings.append(f"the sites of {resource.name} were not tried: {error}")
        return
    foreign = {key.rpartition("/")[2] for key in adoption.watched if not resource.covers(key)}
    checks = [check for check in adoption.health_checks if check.upstream not in foreign]
    lines = [f"check upstream {check.upstream} with {check}: a failure is rolled back" for check in checks]
    edits.change(path, with_checks(text, checks) or text, "\n".join(lines) or "add [health.upstreams]")
    for reason in adoption.unchecked:
        if reason.removeprefix("upstream ").partition(":")[0] not in foreign:
            edits.warnings.append(f"no health check for {reason.replace('adopt again', 'run this again')}")
