"""Proposes how the servers of a running nginx's ``upstream`` blocks become keys. Reads its files.

Each block stays where it is, with its name, its method and all its other lines. Only its ``server`` lines are
replaced, by one ``include`` of a file that the agent writes. A block is moved whole or not at all.
"""

from __future__ import annotations

import json
import os
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_agent import Adoption, CheckError, Resource, View, surroundings

from ..common import processes
from ..common.directives import Keys, Values, converted, parameters
from ..common.key_reader import NAME
from . import fields, grammar, in_container, inclusion, site_requests, upstream_health, whole_files
from .addresses import CannotMoveError, Sites, Target, new_block
from .blocks import NO_SERVER
from .configuration import Configuration, Directive, File
from .grammar import Edit, Statement
from .invocation import program, trusted_program
from .process import Nginx

FOLDER = "etcd-py-agent"
_TEMPLATE = '{{% set upstream = "{}" %}}{{% include "nginx:servers.inc" %}}'
_ANY_SOCKET = {"server_sockets": "/"}
_FLAGS = ("backup", "down")
_SECONDS = {"y": 365 * 86400, "M": 30 * 86400, "w": 7 * 86400, "d": 86400, "h": 3600, "m": 60}
_HEAD = re.compile(r"(?:\s*#.*)*")
_OF_A_TOOL = re.compile(
    r"(?i)(?:do not|don't) (?:edit|modify)|managed by|ansible managed|generated (?:by|from)"
)
_UNREACHED = "no site is known to pass it a request from this host without credentials"
_RESOLVED = re.compile(r" # (\S+:\d+)")


@dataclass(slots=True)
class _Upstream:
    """An ``upstream`` block, and the directives in it, also those of included files."""

    block: Directive
    dest: str
    body: list[Directive] = field(default_factory=list)

    @property
    def name(self) -> str:
        return self.block.arguments[0]

    @property
    def key(self) -> str:
        return f"{fields.FOLDERS[self.block.context]}/{self.name}"

    @property
    def servers(self) -> list[Directive]:
        return [each for each in self.body if each.name == "server" and each.arguments]

    @property
    def is_hashed(self) -> bool:
        """Whether the order of its servers decides which one a client gets."""
        return any(each.name in ("hash", "ip_hash") for each in self.body)

    def __str__(self) -> str:
        kind = "upstream" if self.block.context == "http" else "stream upstream"
        return f"{kind} {self.name} ({self.block.where})"


def propose(
    nginx: Nginx, keys: View, generated: Collection[str], *, addresses: bool, checked: Collection[str] | None
) -> Adoption:
    """Return the proposal for this nginx; with ``addresses`` also for those without an upstream.

    Unless ``checked`` is None, it has a health check for each other upstream that a site reaches.
    Raises CheckError if the configuration cannot be read, and RenderError for a wrong existing key.
    """
    given = keys.resource.settings(fields.PLUGIN) or {}
    settings: dict[str, Any] = {}
    is_on_host = not surroundings.is_container()
    if is_on_host and "conf" not in given and (conf := _other_conf(nginx)):
        settings["conf"] = conf
        nginx = replace(nginx, conf=conf)
    settings |= _settings_of_master(nginx, given) if is_on_host else {}
    configuration = Configuration.shared(nginx.conf)
    directives = list(configuration.directives())
    upstreams = _upstreams(configuration, directives)
    proposal = _Proposal(configuration, keys, generated, upstreams)
    for upstream in upstreams:
        try:
            proposal.add(upstream)
        except CannotMoveError as reason:
            proposal.unmoved.append(f"{upstream}: {reason}")
    sites = Sites(configuration)
    for directive in sites.direct_passes():
        try:
            if not addresses:
                raise CannotMoveError("names no upstream; adopt it with --addresses")
            proposal.add_address(sites, directive)
        except CannotMoveError as reason:
            proposal.unmoved.append(f"{_described(directive)}: {reason}")
    if proposal.templates:
        _require_mounts(configuration, proposal)
        proposal.warnings += _warnings(nginx, configuration, proposal.edits)
    settings |= _socket_setting(keys, proposal.sockets)
    adoption = Adoption(
        keys=proposal.keys,
        watched=tuple(proposal.watched),
        templates=proposal.templates,
        settings=settings,
        files={
            _edited_path(configuration, file): grammar.edited(file.text, edits).encode(
                errors="surrogateescape"
            )
            for file, edits in proposal.edits.items()
        },
        writable=(configuration.folder if is_on_host else _mounted_folder(configuration),),
        moved=tuple(proposal.moved),
        unmoved=tuple(proposal.unmoved),
        conflicts=tuple(proposal.conflicts),
        warnings=tuple(proposal.warnings),
        services=tuple(dict.fromkeys(proposal.services)),
    )
    if checked is None:
        return adoption
    names = [name for name in proposal.followers if name not in checked]
    return _with_health_checks(adoption, nginx, names, upstreams, keys.resource.health.timeout_s)


def _edited_path(configuration: Configuration, file: File) -> str:
    """Return the host's path of a file. That of a mount keeps its links, for --undo in a later release."""
    mounted = configuration.view.on_host(file.path) if surroundings.is_container() else None
    return mounted or file.real


def _require_mounts(configuration: Configuration, proposal: _Proposal) -> None:
    """Raise CheckError if an nginx in a container would not get the edited files, or the new files."""
    container, view = surroundings.container(), configuration.view
    if container is None:
        in_container.refuse_unnamed([file.real for file in proposal.edits], proposal.templates)
        return
    for file in proposal.edits:
        if view.on_host(file.path) is None:
            remedy = in_container.missing_mount(container, os.path.dirname(file.path), has_files=True)
            raise CheckError(f"{file.path} is only in the container {container.name}: {remedy}")
    if view.on_host(folder := in_container.folder_for(configuration, FOLDER)) is None:
        remedy = in_container.missing_mount(container, folder, has_files=False)
        raise CheckError(
            f"the container {container.name} has no directory for the files of servers: {remedy}"
        )


def _mounted_folder(configuration: Configuration) -> str:
    """Return the host's folder that has, or will have, the agent's folder."""
    folder, view = in_container.folder_for(configuration, FOLDER), configuration.view
    own = view.on_host(folder) or folder
    return os.path.dirname(own) if view.on_host(os.path.dirname(folder)) == os.path.dirname(own) else own


def propose_guards(nginx: Nginx, resource: Resource) -> Adoption | None:
    """Return the settings and checks for a user's own templates; None if no nginx includes their files."""
    dests = {os.path.realpath(template.dest) for template in resource.templates}
    for conf in filter(_is_trusted, dict.fromkeys([*nginx.running_confs(), nginx.conf])):
        configuration, reader = Configuration.shared(conf), replace(nginx, conf=conf)
        if not dests <= configuration.files.keys():
            continue
        settings = {"conf": conf, **_settings_of_master(reader, ())}
        upstreams = _upstreams(configuration, list(configuration.directives()))
        names = list(inclusion.own_servers(conf, inclusion.on_disk(dests)))
        line = "nginx checks the file, and its reload is observed; "
        line += (
            f"new servers of {', '.join(names)} are probed"
            if names
            else "it has no upstream for HTTP to probe"
        )
        adoption = Adoption(settings=settings, moved=(line,))
        return _with_health_checks(adoption, reader, names, upstreams, resource.health.timeout_s)
    return None


def propose_for_whole_files(nginx: Nginx, resource: Resource) -> Adoption | None:
    """Return the settings for the nginx that reads a resource's file or folder; None if none does."""
    is_on_host = not surroundings.is_container()
    confs = filter(_is_trusted, dict.fromkeys([*nginx.running_confs(), nginx.conf])) if is_on_host else ()
    for conf in confs if is_on_host else [nginx.conf]:
        configuration, reader = Configuration.shared(conf), replace(nginx, conf=conf)
        if whole_files.is_read(configuration, resource):
            given = resource.settings(fields.PLUGIN) or {}
            settings = {"conf": conf, **_settings_of_master(reader, given)} if is_on_host else {}
            lines = (
                "nginx checks the files, and no two sites may get the same name",
                "new servers are probed, and the reload is observed",
                "each change is rehearsed where this host can, and no site may answer worse afterwards",
            )
            return Adoption(settings=settings, moved=lines)
    return None


def _is_trusted(conf: str) -> bool:
    """Whether a main file exists, and belongs to root or to the agent's user."""
    return os.path.isfile(conf) and os.stat(conf).st_uid in (0, os.geteuid())


def _with_health_checks(
    adoption: Adoption, nginx: Nginx, names: Sequence[str], upstreams: Sequence[_Upstream], timeout_s: float
) -> Adoption:
    """Add a check for each of these upstreams whose site answers now, and the reasons for the others."""
    if nginx.master() is None:
        return replace(adoption, unchecked=tuple(f"upstream {name}: nginx is not running" for name in names))
    # In the edited files, adopted addresses have their upstream's name.
    requests = site_requests.by_upstream(Configuration.shared(nginx.conf, adoption.files))
    candidates = {
        name: [replace(check, upstream=name) for check in requests.get(name.lower(), ())] for name in names
    }
    servers = {name: ["the adopted address"] for name in names} | {
        upstream.name: [" ".join(server.arguments) for server in upstream.servers]
        for upstream in upstreams
        if upstream.block.context == "http"
    }
    passing, reasons = upstream_health.first_passing(candidates, servers, timeout_s)
    unchecked = [f"upstream {name}: {reason}; adopt again when it works" for name, reason in reasons.items()]
    unchecked += (f"upstream {name}: {_UNREACHED}" for name in names if not candidates[name])
    return replace(adoption, health_checks=tuple(passing), unchecked=tuple(unchecked))


def _other_conf(nginx: Nginx) -> str | None:
    """Return the main file of the host's only nginx if the usual file is missing. Raises CheckError."""
    others = nginx.running_confs() if nginx.master() is None else []
    if not others:
        return None
    is_only = len(others) == 1 and not os.path.exists(nginx.conf)
    if is_only and _is_trusted(others[0]):
        return others[0]
    raise CheckError(f"nginx does not run with {nginx.conf}, but with {others[0]}: name the file with --conf")


def _settings_of_master(nginx: Nginx, given: Collection[str]) -> dict[str, str]:
    """Return the settings in which the running master differs from the defaults. Raises CheckError.

    The agent needs them while nginx is stopped, and in its unit, where /proc shows less.
    """
    master = nginx.master()
    if master is None:
        return {}
    if "binary" not in given and trusted_program(master) is None and (path := program(master)):
        raise CheckError(
            f"nginx runs from {path}, which the agent does not start unasked, because another user can "
            f"change it or its name is unusual: confirm it with --set binary={path}"
        )
    running = nginx.invocation(master)
    found = {}
    if os.path.realpath(running.binary) != os.path.realpath(nginx.binary):
        found["binary"] = running.binary
    if running.prefix:
        found["prefix"] = running.prefix
    pid_file = nginx.pid_file_with(running)
    if (
        os.path.realpath(pid_file) != os.path.realpath(nginx.pid_file)
        and processes.pid_in(pid_file) == master
    ):
        found["pid"] = pid_file
    return {name: value for name, value in found.items() if name not in given}


def _warnings(nginx: Nginx, configuration: Configuration, edited: Collection[File]) -> Iterator[str]:
    state = nginx.observe(configuration.files)
    if not state.is_running:
        yield f"{state}: the new files are checked, but there is no reload and no test of its workers"
    elif state.outdated:
        yield f"nginx may not have loaded your last edit ({state.outdated}); the reload also applies that"
    for file in edited:
        if (head := _HEAD.match(file.text)) and _OF_A_TOOL.search(head[0]):
            yield f"{file.path} says that a tool writes it; make the same change there, or it will be undone"


def _upstreams(configuration: Configuration, directives: Sequence[Directive]) -> list[_Upstream]:
    found: dict[Directive, _Upstream] = {}
    for directive in directives:
        if directive.is_upstream and directive.context in fields.FOLDERS:
            dest = _dest(configuration, f"{fields.FOLDERS[directive.context]}/{directive.arguments[0]}")
            found[directive] = _Upstream(directive, dest)
        elif directive.blocks and directive.blocks[-1] in found:
            found[directive.blocks[-1]].body.append(directive)
    return list(found.values())


class _StoredKeys(Keys):
    """Reads servers only to compare them, so the resource need not allow their sockets yet."""

    def __init__(self, view: View) -> None:
        super().__init__(view, fields.PLUGIN, fields.LEVELS)
        self._settings = {**self._settings, **_ANY_SOCKET}


class _Proposal:
    """Collects the parts of an ``Adoption``."""

    def __init__(
        self, configuration: Configuration, view: View, generated: Collection[str], upstreams: list[_Upstream]
    ) -> None:
        self._configuration = configuration
        self._view = view
        self._stored = _StoredKeys(view)
        self._generated = generated
        self._uses = Counter(server.statement for each in upstreams for server in each.servers)
        self.keys: dict[str, str] = {}
        self.watched: list[str] = []
        self.templates: dict[str, str] = {}
        self.sockets: list[str] = []
        self.edits: dict[File, list[Edit]] = {}
        self.moved: list[str] = []
        self.unmoved: list[str] = []
        self.conflicts: list[str] = []
        self.warnings: list[str] = []
        self.services: list[str] = []
        self.followers: list[str] = []  # the upstreams in http that follow keys, or will

    def add(self, upstream: _Upstream) -> None:
        """Add an upstream. Raises CannotMoveError, and has then added nothing."""
        own = [each for each in upstream.servers if not each.file.is_of_plugin]
        included = self._configuration.view.inside(upstream.dest)
        has_include = any(
            each.name == "include" and list(map(self._configuration.path, each.arguments)) == [included]
            for each in upstream.body
        )
        is_resumed = has_include and self._configuration.real_on_host(upstream.dest) not in self._generated
        if not is_resumed and (has_include or len(own) < len(upstream.servers)):
            if any(template.dest == upstream.dest for template in self._view.resource.templates):
                self._note_follower(upstream.key)
            besides = f"; the server in {own[0].where} is used besides them" if own else ""
            raise CannotMoveError(f"follows keys already{besides}")
        if is_resumed:  # the command was interrupted, or the site was copied from an adopted host
            servers = _written_servers(upstream)
        else:
            self._check_movable(upstream)
            servers = [_fields(each, upstream) for each in own]
        self._add_servers(upstream.key, str(upstream), servers, is_hashed=upstream.is_hashed)
        for number, server in enumerate(() if is_resumed else own):
            replacement = "" if number else f"include {grammar.quoted(included)};"
            self.edits.setdefault(server.file, []).append(
                _edit(server.file.text, server.statement, replacement)
            )

    def _note_follower(self, key: str) -> None:
        """Note that the upstream at ``key`` follows the resource's keys."""
        folder, _, name = key.rpartition("/")
        self.services.append(name)
        if folder == fields.FOLDERS["http"]:
            self.followers.append(name)

    def _check_movable(self, upstream: _Upstream) -> None:
        if not NAME.fullmatch(upstream.name):
            raise CannotMoveError("a key needs a name of letters, digits, '_', '.' and '-'")
        if not upstream.servers:
            raise CannotMoveError("it has no server line")
        if self._configuration.real_on_host(upstream.dest) in self._configuration.files:
            raise CannotMoveError(f"{upstream.dest} is included elsewhere")
        for server in upstream.servers:
            if server.file.real in self._generated:
                raise CannotMoveError(f"a resource of the agent writes {server.file.path}")
            self._check_lasting(server.file)
            if self._uses[server.statement] > 1:
                raise CannotMoveError(f"another upstream also includes the servers of {server.file.path}")

    def _check_lasting(self, file: File) -> None:
        """Raise CannotMoveError if the next start of nginx's container would undo an edit of the file."""
        if writer := self._configuration.view.overwritten_by(file.path):
            raise CannotMoveError(
                f"{writer}; move the upstream into a mounted file of its own, and adopt again"
            )

    def add_address(self, sites: Sites, directive: Directive) -> None:
        """Add a directive that names no upstream. Raises CannotMoveError, and has then added nothing."""
        target, site_file = Target.of(directive), directive.blocks[1].file
        for file in (directive.file, site_file):
            if file.real in self._generated:
                raise CannotMoveError(f"a resource of the agent writes {file.path}")
            self._check_lasting(file)
        server = {"address": target.address}
        try:
            converted(fields.UPSTREAM_SERVER, server, _ANY_SOCKET)
        except ValueError as error:
            raise CannotMoveError(str(error)) from error
        name = sites.name_for(directive, target)
        edits = sites.edits(directive, target, name)
        self.edits.setdefault(directive.file, []).extend(edits)
        self.warnings += sites.warnings(directive)
        key = f"{fields.FOLDERS[directive.context]}/{name}"
        if key in self.watched:
            self.moved.append(f"{_described(directive)}: also the upstream {name}")
            return
        self.edits.setdefault(site_file, []).append(
            new_block(directive, name, self._configuration.view.inside(_dest(self._configuration, key)))
        )
        self._add_servers(key, _described(directive), [server], is_hashed=False)

    def _add_servers(self, key: str, label: str, servers: list[dict[str, Any]], *, is_hashed: bool) -> None:
        """Let the upstream at ``key`` follow new keys, or compare its servers with the existing ones."""
        self.watched.append(key)
        self._note_follower(key)
        self.templates[_dest(self._configuration, key)] = _TEMPLATE.format(key)
        addresses = (server["address"] for server in servers)
        self.sockets += (
            address.removeprefix("unix:") for address in addresses if address.startswith("unix:")
        )
        top = f"{key}/servers"
        stored = list(self._stored.servers(key, fields.UPSTREAM_SERVER, fields.MOST_WEIGHT).values())
        here = [converted(fields.UPSTREAM_SERVER, server, _ANY_SOCKET) for server in servers]
        where = f"{self._view.absolute(top)}/"
        if not stored:
            width = len(str(len(servers)))  # the agent writes servers in the order of their IDs
            for number, server in enumerate(servers, start=1):
                value = server["address"] if len(server) == 1 else json.dumps(server)
                self.keys[f"{top}/{number:0{width}}"] = value
            self.moved.append(f"{label}: new keys below {where}")
            return
        self.moved.append(f"{label}: the existing keys below {where}")
        order = list if is_hashed else sorted
        if here and order(map(_meaning, here)) != order(map(_meaning, stored)):
            self.conflicts.append(
                f"{label} has {_listed(here)}; the keys below {where} have {_listed(stored)}"
            )


def _dest(configuration: Configuration, key: str) -> str:
    """Return the host's path of the file with the servers of the upstream at ``key``."""
    path = f"{in_container.folder_for(configuration, FOLDER)}{key}.conf"
    return configuration.view.on_host(path) or path


def _described(directive: Directive) -> str:
    return f"{directive.name} {directive.arguments[0]} ({directive.where})"


def _fields(server: Directive, upstream: _Upstream, written: str = "") -> dict[str, Any]:
    """The JSON object for a ``server`` line; ``written`` replaces its address. Raises CannotMoveError."""
    address = written or server.arguments[0]
    if address.startswith("unix:"):
        address = re.sub("/+", "/", address)
    elif not re.search(r":\d+\Z", address) and server.context == "http":
        address += ":80"
    found: dict[str, Any] = {"address": address}
    for parameter in server.arguments[1:]:
        name, equals, value = parameter.partition("=")
        if name not in fields.UPSTREAM_SERVER or name == "address" or bool(equals) == (name in _FLAGS):
            raise CannotMoveError(f"keys have no field for {parameter!r} in line {server.statement.line}")
        is_number = name != "fail_timeout" and re.fullmatch("[0-9]{1,18}", value)
        found[name] = int(value) if is_number else value if equals else True
    try:
        checked = converted(fields.UPSTREAM_SERVER, found, _ANY_SOCKET)["address"]
    except ValueError as error:
        raise CannotMoveError(f"line {server.statement.line}: {error}") from error
    is_consistent = any(each.name == "hash" and "consistent" in each.arguments[1:] for each in upstream.body)
    is_name = re.fullmatch(r"[0-9.]+:\d+|\[.*|unix:.*", checked) is None
    if is_consistent and not written and (is_name or checked != server.arguments[0]):
        raise CannotMoveError(
            f"a consistent hash depends on the text {server.arguments[0]!r}, and the agent writes IP address "
            "and port; write these yourself, which moves clients to other servers once"
        )
    return found


def _written_servers(upstream: _Upstream) -> list[dict[str, Any]]:
    """The servers in the agent's own file, with the host names that its comments keep."""
    found: list[dict[str, Any]] = []
    for server in upstream.servers:
        named = _RESOLVED.match(server.file.text, server.statement.end)
        if server.file.is_of_plugin and server.arguments[0] != NO_SERVER:
            each = _fields(server, upstream, named[1] if named else "")
            given = {
                name: value for name, value in each.items() if value != fields.UPSTREAM_SERVER[name].default
            }
            found += [] if named and given in found else [given]
    return found


def _meaning(server: Values) -> tuple[str | int, ...]:
    """Return a value that is equal for two servers that nginx treats alike, such as with "60" and "1m"."""
    parts = re.findall(r"(\d+)(\D?)", server["fail_timeout"])
    seconds = sum(int(number) * _SECONDS.get(unit, 1) for number, unit in parts)
    numbers = (int(server.get(name, 0)) for name in ("weight", "max_fails", "max_conns", *_FLAGS))
    return (server["address"].lower(), seconds, *numbers)


def _listed(servers: Sequence[Values]) -> str:
    table = fields.UPSTREAM_SERVER
    given = (
        {name: value for name, value in each.items() if value != table[name].default} for each in servers
    )
    return ", ".join(repr(" ".join(parameters(table, each))) for each in given)


def _edit(text: str, statement: Statement, replacement: str) -> Edit:
    """Replaces a statement and keeps all comments. A line of which nothing remains is removed."""
    start, end = statement.start, statement.end
    line_start = text.rfind("\n", 0, start) + 1
    line_end = text.find("\n", end) + 1 or len(text)
    is_first = not text[line_start:start].strip(" \t")
    gaps = zip(statement.words, [*(word.start for word in statement.words[1:]), end], strict=True)
    comments = [each for word, until in gaps for each in re.findall(r"#.*\n", text[word.end : until])]
    if comments:
        indent = text[line_start:start] if is_first else ""
        return start, end, "".join(comment + indent for comment in comments) + replacement
    if replacement:
        return start, end, replacement
    if is_first and not text[end:line_end].strip(" \t\r\n"):
        return line_start, line_end, ""
    return start, line_end - len(text[end:line_end].lstrip(" \t")), ""


def _socket_setting(view: View, sockets: Sequence[str]) -> dict[str, list[str]]:
    """Return the setting that allows exactly the adopted sockets: their folder may hold those of others."""
    given = (view.resource.settings(fields.PLUGIN) or {}).get("server_sockets") or []
    allowed = [given] if isinstance(given, str) else list(given)
    new = [
        path
        for path in dict.fromkeys(sockets)
        if not any(f"{path}/".startswith(each.rstrip("/") + "/") for each in allowed)
    ]
    return {"server_sockets": allowed + new} if new else {}
