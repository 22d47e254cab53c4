"""The settings of the configuration files: frozen, comparable, free of I/O.

A configuration is an ``AgentConfig`` with one ``Resource`` for each unit of apply, check, reload, health and
rollback. Times are seconds in fields that end in ``_s``; file modes are integers. A command is a list
(executed directly) or a string (passed to ``/bin/sh -c``), as in confd.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from etcd_agent.model.secrecy import Secrecy
from etcd_client.internal_keys import AGENTS
from etcd_fleet.protocol.changes import PartPattern
from etcd_fleet.protocol.entries import tops_of
from etcd_fleet.protocol.policy import Rollout as Rollout
from etcd_fleet.protocol.policy import Wave as Wave

Command = tuple[str, ...] | str
COPY = "copy:"
"""Begins the ``src`` of a template with ``copy``. A further field would change the names of all templates."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Quiescence: apply ``min_s`` after the last change, but no later than ``max_s`` after the first."""

    min_s: float = 0.0
    max_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Retry:
    """Backoff after failures of a resource or the store: doubled from ``backoff_s`` to ``max_backoff_s``.

    ``attempts = 0`` means without limit; otherwise a resource is held after that many failures until
    a key changes. ``is_explicit``: ``attempts`` is set, and so replaces the limit of two attempts that
    reach the service.
    """

    attempts: int = 0
    backoff_s: float = 0.25
    max_backoff_s: float = 60.0
    jitter: bool = True
    is_explicit: bool = False


@dataclass(frozen=True, slots=True)
class Template:
    """One ``[[template]]``: a source rendered to one file, or with ``for_each`` to one file for
    each child key.

    ``in_place``: overwrite a destination that cannot be replaced by a rename (a bind-mounted file).
    ``action``: used after a change of this file instead of the resource's ``reload.action``. ``contents``:
    the text of the template; ``src`` then only names it in messages. ``delimiters``: used instead of ``{{``
    and ``}}``, and if there are four, also instead of ``{%`` and ``%}``. ``check_certificates`` False: the
    guard of certificates leaves its files alone. ``prune`` None: the files of deleted keys are removed, but
    not those of an earlier ``dest``.
    """

    src: str
    dest: str
    owner: str | int | None = None
    group: str | int | None = None
    mode: int | None = None
    for_each: str | None = None
    prune: bool | None = None
    sensitive: bool = False
    in_place: bool = False
    action: str | None = None
    contents: str | None = None
    make_directories: bool = False
    delimiters: tuple[str, ...] = ()
    check_certificates: bool = True

    @property
    def copied_key(self) -> str:
        """The setting ``copy``: a key, or with a slash at its end a folder of keys; "" if it renders."""
        return self.src.removeprefix(COPY) if self.src.startswith(f"{COPY}/") else ""

    @property
    def top(self) -> str:
        """The file of the template; with ``for_each`` or a copied folder, the folder of its files."""
        return self.dest if self.for_each is None else self.dest.rpartition("/")[0]

    def may_write(self, dest: str) -> bool:
        """Whether ``dest`` is the template's destination; with ``for_each``, whether it fits the pattern."""
        if self.for_each is None:
            return dest == self.dest
        if self.copied_key:
            return dest.startswith(f"{self.top}/")
        start, end = _literal_ends(self.dest)
        return dest.startswith(start) and dest.endswith(end, len(start)) and "/" not in dest[len(start) :]


@lru_cache(maxsize=1024)
def _literal_ends(pattern: str) -> tuple[str, str]:
    """Return the text before the first tag of a pattern, and after the last one."""
    return re.split(r"\s*\{[{%#]", pattern)[0], re.split(r"[}%#]\}\s*", pattern)[-1]


@dataclass(frozen=True, slots=True)
class Check:
    """The checks that must accept the staged files before any of them is swapped in."""

    cmd: Command | None = None
    mode: str = "staged"
    format: str = "none"
    timeout_s: float = 30.0


@dataclass(frozen=True, slots=True)
class ProbeSettings:
    """``[probe]``: the plugins try what new files point to, and so does ``cmd``.

    ``compare``: each new server must answer as well as the servers in use, and a new user keep each right.
    """

    cmd: Command | None = None
    timeout_s: float = 5.0
    compare: bool = True


@dataclass(frozen=True, slots=True)
class Reload:
    """How the service loads new files: by a command, an action on a systemd unit, or a plugin.

    ``name``: that of ``[reloads.NAME]``, which several resources use; "" for a resource's own.
    ``observe`` False: the agent cannot see the service, so it takes a successful reload for granted.
    ``has_own_timeout``: the resource sets ``timeout_s``, which then holds even if its unit allows more.
    ``container``: the service runs in this container; ``unit`` is then the unit that runs the container.
    ``before`` and ``after`` take the host out of a load balancer, and put it back.
    """

    cmd: Command | None = None
    unit: str | None = None
    action: str = "reload"
    splay_s: float = 0.0
    min_interval_s: float = 0.0
    timeout_s: float = 60.0
    name: str = ""
    observe: bool = True
    has_own_timeout: bool = field(default=False, compare=False)
    container: str | None = None
    before: Command | None = None
    after: Command | None = None

    @property
    def configured(self) -> bool:
        """True if the resource file itself defines the reload; plugins then leave it alone."""
        return self.cmd is not None or self.unit is not None or self.action == "none" or bool(self.container)


@dataclass(frozen=True, slots=True)
class UpstreamCheck:
    """``[health.upstreams.NAME]``: a request that a site passes to the upstream, with the header ``host``.

    It fails with a status from 500 that is not in ``ignore``.
    """

    upstream: str
    http: str
    host: str | None = None
    ignore: tuple[int, ...] = ()

    def __str__(self) -> str:
        return f"{self.http} (Host: {self.host})" if self.host else self.http


@dataclass(frozen=True, slots=True)
class Health:
    """The condition after a reload; if it fails, the resource is rolled back.

    ``waits_for_start``: the resource does not set ``retries``, so they go on while a service may be starting.
    ``host``: the Host header of ``http``. The plugin nginx runs the checks of ``upstreams``.
    """

    http: str | None = None
    expect: int = 200
    cmd: Command | None = None
    retries: int = 5
    interval_s: float = 1.0
    timeout_s: float = 5.0
    waits_for_start: bool = field(default=False, compare=False)
    host: str | None = None
    upstreams: tuple[UpstreamCheck, ...] = ()

    @property
    def configured(self) -> bool:
        """Whether the resource has a check of its own, beside those of plugins."""
        return self.http is not None or self.cmd is not None or bool(self.upstreams)

    @property
    def longest_s(self) -> float:
        """When the default retries end at the latest. While an upstream's server hangs, so do its clients."""
        return 2 * self.timeout_s if self.upstreams and self.waits_for_start else math.inf


@dataclass(frozen=True, slots=True)
class Rollback:
    """Whether a failed reload or health check restores the previous files, and reloads with them."""

    enabled: bool = True
    reload: bool = True


@dataclass(frozen=True, slots=True)
class Resource:
    """One unit of apply: N templates, one check, one reload, one health check, one rollback.

    ``prefix`` is the agent's prefix and the resource's own, joined; ``keys`` are relative to it and each
    means the key itself and everything below it. ``plugins`` maps the name of an attached plugin to its
    settings. ``interval_s``: the resource is also rendered this long after each pass; None: not set.
    ``trigger``: one of ``keys``; the resource is applied only when that key changes.

    ``is_confd``: the file has confd's form, and templates see keys as in confd. ``outside_keys``: those of
    its keys that leave the prefix, absolute.

    ``layers``: absolute prefixes that ``keys`` are read below; a later one wins. ``prefix`` is then the
    first. ``layer_patterns`` are the same with their placeholders.

    ``sources``: the names and texts of its template files, if they are not to be read from their directory.
    ``allow_no_keys``: without any key, it may still replace a file that the agent has not written.
    ``probe``: None if its changes are not tried first. ``urgent_keys``: the absolute patterns that plugins
    have named for the running pass. ``parts``: likewise; without any, the resource is one part.
    ``leased_settings``: the keys with a lease that are settings in the group's last good state.
    ``held_parts``: the parts that have their group's last good keys in the running step.
    ``has_full_bake``: even a reload of nginx, HAProxy or pgbouncer gets the bake time of a restart.
    """

    name: str
    source: str
    prefix: str
    keys: tuple[str, ...]
    templates: tuple[Template, ...]
    wait: Wait = Wait()
    requires: tuple[str, ...] = ()
    drift: str = "repair"
    check: Check = Check()
    reload: Reload = Reload()
    health: Health = Health()
    rollback: Rollback = Rollback()
    rollout: Rollout = Rollout()  # noqa: RUF009 (it is frozen)
    plugins: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    interval_s: float | None = None
    trigger: str | None = None
    is_confd: bool = False
    outside_keys: tuple[str, ...] = ()
    layers: tuple[str, ...] = ()
    layer_patterns: tuple[str, ...] = ()
    sources: tuple[tuple[str, str], ...] = ()
    allow_no_keys: bool = False
    probe: ProbeSettings | None = None
    urgent_keys: tuple[str, ...] = ()
    parts: tuple[PartPattern, ...] = ()
    held_parts: tuple[str, ...] = ()
    has_full_bake: bool = False
    leased_settings: tuple[str, ...] = field(default=(), kw_only=True)
    secrecy: Secrecy = field(default_factory=Secrecy, compare=False, repr=False, kw_only=True)

    @property
    def prefixes(self) -> tuple[str, ...]:
        """The layers, or the one prefix."""
        return self.layers or (self.prefix,)

    @property
    def asks_for_restart(self) -> bool:
        """Whether an action or the reload command restarts the service, even if the service can reload."""
        actions = {template.action or self.reload.action for template in self.templates}
        return "restart" in actions or "restart" in str(self.reload.cmd).replace("reload-or-restart", "")

    @property
    def sensitive(self) -> bool:
        """Whether any file is sensitive, or a value was sealed: messages must then contain neither values nor
        the output of commands.
        """
        return self.secrecy.is_on or self.has_sensitive_template

    @property
    def has_sensitive_template(self) -> bool:
        """Whether a template has ``sensitive = true``."""
        return any(template.sensitive for template in self.templates)

    @property
    def has_whole_files(self) -> bool:
        """Whether its templates copy keys to files. Either all of them do, or none."""
        return bool(self.templates and self.templates[0].copied_key)

    @property
    def probe_limit_s(self) -> float:
        """About the longest time of a pass's probes: the new targets, the old ones, the new ones again."""
        return 3 * self.probe.timeout_s if self.probe else 0.0

    def template_of(self, dest: str) -> Template | None:
        """The template whose ``dest`` this is, or else the closest pattern that it fits; None without either.

        For a file that was written before, ``apply/files/origins.py`` knows more.
        """
        return max(
            (template for template in self.templates if template.may_write(dest)),
            key=lambda template: (template.for_each is None, len("".join(_literal_ends(template.dest)))),
            default=None,
        )

    def settings(self, plugin: str) -> Mapping[str, Any] | None:
        """The settings of ``plugin`` for this resource, or None when it is not attached."""
        return self.plugins.get(plugin)

    @property
    def absolute_keys(self) -> tuple[str, ...]:
        """The setting of this name: keys that no prefix applies to. A file of confd has none."""
        return () if self.is_confd else self.outside_keys

    @property
    def visible_keys(self) -> tuple[str, ...]:
        """The tops of all keys that templates can read, as templates name them."""
        return self.keys + self.absolute_keys

    def covers(self, key: str) -> bool:
        """Whether the resource watches the key (relative to the prefix)."""
        if not key.startswith("/"):
            return key in self.visible_keys
        return not _top_set(tuple(self.keys), tuple(self.absolute_keys)).isdisjoint(tops_of(key))

    @property
    def ranges(self) -> tuple[str, ...]:
        """The absolute keys whose subtrees are read, without those inside another one."""
        return _ranges(tuple(self.prefixes), tuple(self.keys), tuple(self.outside_keys))


# Both are needed for each key that is read, and a resource can have thousands of subtrees.
@lru_cache(maxsize=1024)
def _top_set(keys: tuple[str, ...], absolute_keys: tuple[str, ...]) -> frozenset[str]:
    return frozenset(key.rstrip("/") for key in keys + absolute_keys)


@lru_cache(maxsize=1024)
def _ranges(prefixes: tuple[str, ...], keys: tuple[str, ...], outside: tuple[str, ...]) -> tuple[str, ...]:
    return minimal_ranges((*(prefix + key.rstrip("/") for prefix in prefixes for key in keys), *outside))


def minimal_ranges(keys: Iterable[str]) -> tuple[str, ...]:
    """Remove every key in the subtree of another one: ``/a, /a/b, /ab`` -> ``/a, /ab``."""
    kept: list[str] = []
    for key in sorted(set(keys), key=lambda key: key.split("/")):  # a subtree follows its top
        if not kept or not key.startswith(kept[-1] + "/"):
            kept.append(key)
    return tuple(sorted(kept))


@dataclass(frozen=True, slots=True)
class Backend:
    """Time limits and retries of requests to the store. type: "etcdv3", or "etcd" for its v2 keys."""

    type: str = "etcdv3"
    dial_timeout_s: float = 5.0
    request_timeout_s: float = 10.0
    serializable: bool = False
    watch_idle_s: float = 60.0
    retry: Retry = Retry()
    random_node: bool = True


@dataclass(frozen=True, slots=True)
class Credentials:
    """The certificate files (PEM) and the user for the store.

    The password is read from its file for each token, unless a person has given ``password``.
    """

    client_cert: str | None = None
    client_key: str | None = None
    client_cakeys: str | None = None
    username: str | None = None
    password_file: str | None = None
    password: str | None = field(default=None, repr=False)

    @property
    def is_from_invitation(self) -> bool:
        """Whether ``join`` has written the password, so that the user has the role of its group."""
        return (self.password_file or "").endswith(".login/password")


@dataclass(frozen=True, slots=True)
class Srv:
    """The DNS records of the store's members: the usual ones of ``domain``, or one ``record`` in full."""

    domain: str
    record: str | None = None


@dataclass(frozen=True, slots=True)
class Safety:
    """Guards against unintended changes of files."""

    error_on_missing_key: bool = True
    refuse_empty: bool = True
    max_removed_ratio: float = 0.5
    backups: int = 5
    sensitive_backups: bool = True
    accept_cluster: bool = False


@dataclass(frozen=True, slots=True)
class RenderLimits:
    """``[render]``: limits for checking the values of a resource and rendering its templates."""

    timeout_s: float = 10.0
    memory_bytes: int = 512 * 2**20


@dataclass(frozen=True, slots=True)
class Report:
    """``[report]``: whether and where each host writes its status in the store, with a lease of ``ttl_s``."""

    enabled: bool = True
    prefix: str = f"{AGENTS}/status"
    ttl_s: float = 90.0
    ephemeral: bool = False
    """The reports of the resources have that lease too, so nothing remains of a host that has ended."""


@dataclass(frozen=True, slots=True)
class Plans:
    """``[plan]``: whether and where the host answers what a proposed value would change."""

    enabled: bool = False
    prefix: str = f"{AGENTS}/plan"
    group: str = ""
    """The group whose requests it answers, by ``rollout.answer_plans``; "" if it answers all, or none."""

    @property
    def is_answering(self) -> bool:
        """Whether the host answers any requests."""
        return self.enabled or bool(self.group)


@dataclass(frozen=True, slots=True)
class PluginsConfig:
    """The folder of plugins, and the names of disabled ones.

    ``tolerates_broken``: agent.toml says ``strict = false``, so a broken plugin stops only the resources that
    attach it, even if it may have checks.
    """

    dir: str
    disable: tuple[str, ...] = ()
    strict: bool = False
    tolerates_broken: bool = False


@dataclass(frozen=True, slots=True)
class ServiceCheck:
    """The health checks of a service. Without any of the three it counts as healthy while the agent runs.

    ``rise`` consecutive successes register it, ``fall`` consecutive failures remove it.
    """

    tcp: str | None = None
    http: str | None = None
    expect: int = 200
    cmd: Command | None = None
    interval_s: float = 5.0
    timeout_s: float = 2.0
    rise: int = 2
    fall: int = 3

    @property
    def configured(self) -> bool:
        return self.tcp is not None or self.http is not None or self.cmd is not None


@dataclass(frozen=True, slots=True)
class ServiceConfig:
    """One ``[service]`` of this host: its ``address``, and the ``key`` under which it is registered."""

    name: str
    source: str
    address: str
    key: str
    metadata: Mapping[str, str] = field(default_factory=dict)
    ttl_s: int = 15
    check: ServiceCheck = ServiceCheck()
    value: str | None = None
    """What is stored instead of etcd's format."""
    keep_on_stop: bool = False
    unit: str | None = None
    """The systemd unit that serves at the address."""


@dataclass(frozen=True, slots=True)
class AgentConfig:
    """agent.toml and all resource files, checked.

    With ``srv``, ``nodes`` is empty until DNS has answered. ``listen`` is "" (no endpoints), HOST:PORT of a
    loopback address, or unix:PATH; ``schema_prefix`` "" means no schemas; ``runtime_dir`` holds the files
    shared by the agents of one host. ``sync_only``: write files, without any check or reload by commands or
    plugins. ``keep_stage_file``: keep the last staged files for inspection.
    """

    source: str
    confdir: str
    state_dir: str
    nodes: tuple[str, ...]
    prefix: str
    watch: bool
    interval_s: float
    start_grace_s: float
    noop: bool
    log_level: str
    log_format: str
    host_id: str
    labels: Mapping[str, str]
    backend: Backend
    on_error: str
    safety: Safety
    plugins: PluginsConfig
    resources: tuple[Resource, ...]
    rollout: Rollout = Rollout()  # noqa: RUF009 (it is frozen)
    report: Report = Report()
    plan: Plans = Plans()
    services: tuple[ServiceConfig, ...] = ()
    credentials: Credentials = Credentials()
    listen: str = ""
    metrics_listen: str = ""
    """HOST:PORT of any address, for /metrics alone; "": none."""
    schema_prefix: str = ""
    runtime_dir: str = "/run/etcd-py-agent"
    srv: Srv | None = None
    sync_only: bool = False
    keep_stage_file: bool = False
    render: RenderLimits = RenderLimits()
    follow_members: bool = False

    @property
    def template_dir(self) -> str:
        return f"{self.confdir}/templates"
