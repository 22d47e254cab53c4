"""Databases: one source of host, port, user, password and options, in the format of each driver and tool.

pgbouncer is reloaded, and a marker proves that it has read its files. Attach the plugin with a table
``[plugins.database]``; README.md is the manual.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from etcd_agent import (
    Activity,
    Adapted,
    Applied,
    PartPattern,
    Probe,
    Problem,
    ReloadError,
    RenderError,
    Resource,
    ServiceState,
    Snapshot,
    Target,
    View,
    attached,
    hookimpl,
    refuse_change,
    tables,
    templates_beside,
    units,
)

from ..common import envfile, extra_lines, parts, patroni, processes, undefined, urgent
from . import (
    application,
    conflicts,
    drivers,
    existing_login,
    formats,
    former_users,
    in_container,
    jdbc,
    model,
    option_file,
    other_users,
    pool,
    pool_access,
    pool_hba,
    pool_rights,
    pool_settings,
    pool_signal,
    pool_tls,
    probe,
    shared_file,
    spring,
    variables,
)

AGENT_API = ">=1,<2"
NAME = model.PLUGIN
_PATRONI_KEY = re.compile(r"(?<!/databases)(?<!/clients)/(leader|sync|members(?=/))(?:/[^/]+)?\Z")
_LOGINS = "logins: "
"""The agent publishes the warnings with this label, although the resource is sensitive."""
_POOL_SOURCE = f"{NAME}:pgbouncer.ini.j2"
_REPLICA_SETTLE_S = 0.25
_RESTART_REMEMBERED_S = 90.0
_PRIVATE = 0o077
_PASSWORD = re.compile(r"\bpassword\s*=|://[^/@]*:[^/@]*@", re.IGNORECASE)
_ALIAS = re.compile(r"""(?m)(?:^ {0,4}|^\t|=\s*\{\s*)["']([\w.-]+)["']\s*:""")
_ENV_PREFIX = re.compile(r"(?:[A-Za-z_][A-Za-z0-9_]*)?")

_restarted_at: dict[pool.Console, float] = {}
"""When the plugin has last restarted each pgbouncer. Its console shows no process id."""


@dataclass(frozen=True, slots=True)
class Settings:
    """``[plugins.database]``: the default database of the templates, and how pgbouncer is reached."""

    name: str
    driver: str
    env_prefix: str
    environment: str
    pgbouncer: str
    passfile: str
    psql: str
    settle_s: float
    restart: tuple[str, ...] | str | None
    require_running: bool
    extra: Mapping[str, extra_lines.Lines]
    extra_from_keys: bool
    env_reader: str = envfile.UNSTATED
    my_cnf_reader: str = ""
    keep_other_lines: bool | None = None
    """None: only those of a file that the agent has not made. Likewise ``keep_other_users``."""
    variables: Mapping[str, str] = field(default_factory=dict)
    keep_other_users: bool | None = None

    @property
    def console(self) -> pool.Console:
        return pool.Console(self.psql, self.pgbouncer, self.passfile)


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    settings = Settings(
        name=table.take("name", tables.string, ""),
        driver=table.take("driver", tables.string, ""),
        env_prefix=table.take("env_prefix", _env_prefix, "DATABASE_"),
        environment=table.take("environment", tables.string, "production"),
        pgbouncer=table.take("pgbouncer", _conninfo, ""),
        passfile=table.take("passfile", tables.optional(tables.absolute_path), ""),
        psql=table.take("psql", tables.absolute_path, pool.PSQL),
        settle_s=table.take("settle", tables.duration, 2.0),
        restart=table.take("restart", tables.command, None),
        require_running=table.take("require_running", tables.boolean, False),
        extra=table.take("extra", extra_lines.setting(model.LEVELS), {}),
        extra_from_keys=table.take("extra_from_keys", tables.boolean, False),
        env_reader=table.take("env_reader", envfile.READER, envfile.UNSTATED),
        my_cnf_reader=table.take("my_cnf_reader", tables.choice(*option_file.READERS), ""),
        keep_other_lines=table.take("keep_other_lines", tables.boolean, None),
        keep_other_users=table.take("keep_other_users", tables.boolean, None),
        variables=table.take("variables", variables.setting, {}),
    )
    table.finish()
    return settings


def _env_prefix(value: Any) -> str:
    if not _ENV_PREFIX.fullmatch(tables.string(value)):
        raise ValueError(f"expected the beginning of a variable's name, not {tables.describe(value)}")
    return str(value)


def _conninfo(value: Any) -> str:
    if _PASSWORD.search(tables.string(value)):
        raise ValueError("expected no password here, where ps would show it; put it into passfile")
    return str(value)


agent_register_templates = templates_beside(__file__, NAME)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    settings = settings_of(resource)
    if settings is None:
        return
    for name, function in _functions(settings).items():
        register(name, function)


def _functions(settings: Settings) -> Mapping[str, Callable[..., Any]]:
    """The template functions. ``name`` "" means the setting ``name``, or the only database."""

    def one(view: View, name: str) -> model.Database:
        return model.database(view, name or settings.name)

    def as_stored(form: Callable[[model.Database], str]) -> Callable[..., str]:
        return lambda view, name="": form(one(view, name))

    def single(form: Callable[[model.Database], str], group: str = "") -> Callable[..., str]:
        return as_stored(partial(jdbc.written, form, group=group))

    def pool_file(view: View) -> str:
        form = partial(pool.ini, pool=model.pool(view), has_console=bool(settings.pgbouncer))
        return jdbc.written_together(form, _databases(view), "pgbouncer")

    def django_file(view: View) -> str:
        form = partial(formats.django_databases, default=settings.name, in_use=_django_aliases(view.resource))
        return jdbc.written_together(form, _databases(view), "django")

    functions: dict[str, Callable[..., Any]] = {
        "database": one_or_default(one),
        "libpq_uri": single(formats.libpq_uri),
        "libpq_dsn": single(formats.libpq_dsn),
        "libpq_env": single(partial(formats.libpq_env, reader=settings.env_reader)),
        "pgpass": lambda view: formats.pgpass(_databases(view)),
        "pgbouncer_ini": pool_file,
        "pgbouncer_userlist": lambda view: pool.userlist(_databases(view), model.pool(view)),
        "pgbouncer_hba": lambda view: pool_hba.pairs(_databases(view)),
        "sqlalchemy_url": lambda view, name="", driver="": jdbc.written(
            partial(formats.sqlalchemy_url, driver=driver or settings.driver), one(view, name), "sqlalchemy"
        ),
        "jdbc_url": as_stored(formats.jdbc_url),
        "jdbc_properties": as_stored(formats.jdbc_properties),
        "my_cnf": single(partial(formats.my_cnf, reader=settings.my_cnf_reader)),
        "django_databases": django_file,
        "mysql_url": single(formats.mysql_url),
        "redis_url": single(formats.redis_url),
        "mongodb_url": single(formats.mongodb_url),
        "spring_properties": as_stored(spring.spring_properties),
        "spring_yaml": as_stored(spring.spring_yaml),
        "go_dsn": single(drivers.go_dsn, "go"),
        "dotnet_string": single(drivers.dotnet_string, "dotnet"),
        "dotnet_settings": single(drivers.dotnet_settings, "dotnet"),
        "rails_yaml": single(partial(drivers.rails_yaml, environment=settings.environment), "rails"),
        "php_array": single(formats.php_array, "php"),
        "database_env": single(
            partial(formats.database_env, prefix=settings.env_prefix, reader=settings.env_reader)
        ),
        "database_json": single(formats.as_json),
    }
    if not settings.variables:
        return functions

    def environment(database: model.Database) -> str:
        values = variables.values(database, settings.variables)
        return envfile.lines(values, values, settings.env_reader, variables.DOTENV_NAME)

    properties = partial(variables.for_java, fields=settings.variables)
    return functions | {
        "database_env": as_stored(environment),
        "libpq_env": as_stored(environment),
        "jdbc_properties": as_stored(lambda each: formats.java_properties(properties(each))),
        "spring_properties": as_stored(
            lambda each: formats.java_properties(spring.escaped(properties(each)))
        ),
    }


def _databases(view: View) -> tuple[model.Database, ...]:
    """All databases. After an upgrade or a loss of the state, only the pool's file has the last addresses."""
    paths = [template.dest for template in view.resource.templates]
    return model.databases(view, lambda name: pool.address_in(paths, name))


def _django_aliases(resource: Resource) -> set[str]:
    """The aliases of the databases in the files that django.py.j2 is about to replace."""
    aliases: set[str] = set()
    for template in resource.templates:
        if template.src == f"{NAME}:django.py.j2":
            with contextlib.suppress(OSError):  # the apply reports a file that cannot be read
                aliases.update(_ALIAS.findall(Path(template.dest).read_text("utf-8", "replace")))
    return aliases


def one_or_default(one: Callable[[View, str], model.Database]) -> Callable[..., model.Database]:
    return lambda view, name="": one(view, name)


@hookimpl
def agent_check_settings(resource: Resource) -> Problem | None:
    """Check the settings, and that files with passwords are not readable by everyone or shown in a diff."""
    if (settings := settings_of(resource)) is None:
        return None
    forms = shared_file.formats_of(resource).values()
    if (settings.keep_other_lines or settings.variables) and not forms:
        setting = "keep_other_lines" if settings.keep_other_lines else "variables"
        return Problem(f"{setting}: expected one of the templates {', '.join(shared_file.FORMATS)}")
    if settings.keep_other_users and not other_users.dests(resource):
        return Problem(f"keep_other_users: expected the template {other_users.SOURCE}")
    for name in settings.variables:
        if shared_file.ENVIRONMENT in forms and not variables.DOTENV_NAME.fullmatch(name):
            return Problem(f"variables: expected the name of an environment variable, not {name!r}")
    for template in resource.templates:
        if not application.may_write_database(resource, template.src):
            continue
        if not template.sensitive:
            return Problem("it holds passwords: set sensitive = true", template.dest)
        if template.mode is None or template.mode & 0o007:
            return Problem('it holds passwords: set a mode such as "0640"', template.dest)
        if template.src == f"{NAME}:pgpass.j2" and template.mode & _PRIVATE:
            return Problem('libpq ignores it with this mode: set mode = "0600"', template.dest)
    return None


@hookimpl
def agent_urgent_keys(resource: Resource, keys: View) -> list[str] | None:
    """Name Patroni's keys of each cluster that a database follows."""
    if resource.settings(NAME) is None:
        return None
    return [pattern for top in model.clusters(keys) for pattern in patroni.urgent_keys(resource, top)]


@hookimpl
def agent_parts(resource: Resource) -> list[PartPattern] | None:
    """Name each database, and each client of a pool."""
    if (settings := resource.settings(NAME)) is None:
        return None
    if probe.has_one_database(resource) and not settings.get("name"):
        return [PartPattern(pattern, "database") for pattern in urgent.absolute(resource, ["/databases"])]
    return parts.of_children(resource, {"/databases": "database", "/clients": "client"})


@hookimpl
def agent_adapt(
    resource: Resource,
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    snapshot: Snapshot = undefined.NO_KEYS,
    foreign: Collection[str] = (),
) -> Adapted | None:
    """Keep a pool's former users and its entries apart, and put the rendered lines into each shared file."""
    if (settings := settings_of(resource)) is None:
        return None
    contents: dict[str, bytes] = {}
    warnings: list[str] = []
    for dest in files.keys() & other_users.dests(resource):
        present = previous.get(dest, b"")
        if settings.keep_other_users is None and dest in foreign:
            present = other_users.taken_over(files[dest], present)
        is_shared = _shares_users(settings, present)
        old = other_users.own(present) if is_shared else present
        former, notes = _former_users(
            settings,
            View(resource, snapshot),
            dest,
            files,
            {**previous, dest: old},
            is_foreign=dest in foreign,
        )
        warnings += notes
        if is_shared:
            contents[dest] = other_users.merged(files[dest] + former, present)
        elif former:
            contents[dest] = files[dest] + former
    userlist = b"".join(contents.get(dest, files[dest]) for dest in other_users.dests(resource))
    for dest in pool_hba.dests(resource):
        contents[dest] = pool_hba.merged(files[dest], previous.get(dest, b""), userlist)
    ask = partial(pool.auth_type, settings.console, resource.health.timeout_s)
    warnings += (_LOGINS + each for each in pool_rights.judge(resource, {**files, **contents}, previous, ask))
    for dest in files.keys() & {each.dest for each in resource.templates if each.src == _POOL_SOURCE}:
        _judge_pool_settings(settings, resource, files, dest, previous.get(dest, b""))
        texts = os.fsdecode(files[dest]), os.fsdecode(previous.get(dest, b""))
        if pool.mixes_further_user(*texts) and _has_clients(View(resource, snapshot)):
            warnings.append(
                f"{_LOGINS}each user below /clients can use every entry of the pool with the rights of that "
                "entry's user, unless pgbouncer's auth_hba_file rejects it"
            )
    pool_access.judge(resource, settings.console, {**files, **contents}, previous)
    for dest, form in shared_file.formats_of(resource).items():
        present = previous.get(dest, b"")
        is_shared = settings.keep_other_lines or shared_file.is_shared(form, dest, present)
        is_taken_over = settings.keep_other_lines is None and dest in foreign
        if dest not in files or not (is_shared or is_taken_over):
            continue
        merged = shared_file.merged(form, dest, files[dest], present)
        if is_shared or shared_file.is_shared(form, dest, merged):
            contents[dest] = merged
            warnings += conflicts.warnings(form, dest, files[dest], merged)
    if not contents and not warnings:
        return None
    return Adapted(contents, tuple(warnings), own_parts={dest: files[dest] for dest in contents})


def _judge_pool_settings(
    settings: Settings, resource: Resource, files: Mapping[str, bytes], dest: str, present: bytes
) -> None:
    """Refuse the change if pgbouncer cannot work with the settings in its new file ``dest``."""
    new, old = pool_settings.of(files[dest]), pool_settings.of(present)
    if not resource.reload.container:  # There, the paths are not those of this host.
        pool_settings.refuse_missing_files(new, old, files)
    ask = partial(pool.settings_in_force, settings.console, resource.health.timeout_s)
    pool_settings.refuse_unknown(new, old, ask)


def _has_clients(view: View) -> bool:
    """Whether there are keys below ``/clients``, which give pgbouncer's clients logins of their own."""
    return view.resource.covers("/clients") and bool(view.ls("/clients"))


def _shares_users(settings: Settings, present: bytes) -> bool:
    """Whether pgbouncer's userlist.txt keeps the users that do not come from keys, outside the agent's marked
    block.

    ``keep_other_users`` decides. If that is unset, they are kept if the ``present`` file has such a block.
    """
    is_unset = settings.keep_other_users is None
    return other_users.is_shared(present) if is_unset else bool(settings.keep_other_users)


def _former_users(
    settings: Settings,
    view: View,
    dest: str,
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    *,
    is_foreign: bool,
) -> tuple[bytes, list[str]]:
    """The lines to add to a pool's list of users, and the warnings about that list."""
    resource = view.resource
    ini = next((each.dest for each in resource.templates if each.src == _POOL_SOURCE), "")
    users, old_users, entries, old_entries = (
        os.fsdecode(side.get(path, b"")) for path in (dest, ini) for side in (files, previous)
    )
    replaced = former_users.replaced(users, old_users, entries, old_entries)
    warnings: list[str] = []
    if _has_clients(view):
        kept = [each for each in replaced if _is_connected(settings, resource, each.user)]
        end = "while such a client is connected; give it a key below /clients"
        warnings += (
            f"the pool no longer admits the user of /databases/{each.database}, because /clients lacks it"
            for each in replaced
            if each not in kept
        )
    else:
        kept, end = replaced, "until the database refuses that user and no such client is connected"
        if entries == old_entries:  # So no change waits for a login, and no proposed address gets a password.
            ask = partial(_is_out_of_use, settings, view)
            kept = [each for each in kept if not former_users.has_ended(dest, each, ask)]
        is_connected = partial(_is_connected, settings, resource)
        if former_users.locked_out(users, old_users, is_connected, is_foreign=is_foreign):
            refuse_change(
                "the pool's clients log in with a password that this change replaces, and would be locked "
                f"out: first put the password that they use into {view.absolute('/clients')}/USER",
                is_public=True,
            )
    warnings += (f"the pool admits a former user of /databases/{each.database} {end}" for each in kept)
    return os.fsencode("".join(each.line for each in kept)), [_LOGINS + each for each in warnings]


def _is_connected(settings: Settings, resource: Resource, user: str) -> bool:
    """Whether pgbouncer shows a client that has logged in as this user."""
    timeout_s = resource.health.timeout_s
    return bool(settings.pgbouncer) and pool.has_clients(settings.console, user, timeout_s, in_doubt=False)


def _is_out_of_use(settings: Settings, view: View, former: former_users.Former) -> bool:
    """Whether the database refuses a former user but not the present user, and no client is connected so."""
    resource, timeout_s = view.resource, view.resource.health.timeout_s
    if settings.pgbouncer and pool.has_clients(settings.console, former.user, timeout_s, in_doubt=True):
        return False
    for present in (each for each in model.valid_databases(view) if each.name == former.database):
        logins = (replace(present, user=former.user, password=former.password), present)
        with contextlib.suppress(RenderError):  # The pool needs none of its options.
            old, new = _log_in(resource, [probe.target_of("", each, resource) for each in logins], timeout_s)
            return old.is_rejected and not new.is_rejected
    return False


@hookimpl
def agent_conflicts(
    resource: Resource, dest: str, rendered: bytes, present: bytes, snapshot: Snapshot
) -> list[Problem] | None:
    """With ``keep_other_lines``, name the lines that would be harmed, or would keep the present login."""
    settings, form = settings_of(resource), shared_file.formats_of(resource).get(dest)
    if settings is None or not settings.keep_other_lines or form is None:
        return None
    stored = [model.database(View(resource, snapshot), settings.name)] if snapshot.entries else []
    return conflicts.before_first_write(form, dest, rendered, present, settings.variables, stored)


@hookimpl
def agent_restore(resource: Resource, dest: str, saved: bytes, present: bytes) -> bytes | None:
    """In a file that the agent shares with an application, a rollback restores only the agent's lines."""
    settings, form = settings_of(resource), shared_file.formats_of(resource).get(dest)
    if settings and dest in other_users.dests(resource) and _shares_users(settings, saved):
        return other_users.restored(saved, present)
    if settings and dest in pool_hba.dests(resource):
        return pool_hba.restored(saved, present)
    if settings is None or form is None:
        return None
    is_shared = settings.keep_other_lines or shared_file.is_shared(form, dest, present)
    return shared_file.restored(form, dest, saved, present) if is_shared else None


@hookimpl
def agent_targets(
    resource: Resource,
    files: Mapping[str, bytes],
    snapshot: Snapshot,
    known_values: Mapping[str, str] | None = None,
) -> list[Target] | None:
    """Name the databases of the keys; if those are not known, the one that the files show."""
    if (settings := settings_of(resource)) is None:
        return None
    if not snapshot.entries:
        snapshot = existing_login.as_keys(
            resource,
            files,
            snapshot,
            name=settings.name,
            env_prefix=settings.env_prefix,
            variables=settings.variables,
        )
    ini = next((files.get(each.dest, b"") for each in resource.templates if each.src == _POOL_SOURCE), b"")
    of_pool = pool_tls.as_options(pool_settings.of(ini))
    return list(probe.targets(View(resource, snapshot), settings.name, known_values, of_pool))


@hookimpl
def agent_probe(resource: Resource, targets: Sequence[Target]) -> list[Probe] | None:
    """Log in to the databases."""
    own = [target for target in targets if target.plugin == NAME]
    if not own or resource.probe is None:
        return None
    return _log_in(resource, own, resource.probe.timeout_s)


def _log_in(resource: Resource, targets: Sequence[Target], timeout_s: float) -> list[Probe]:
    """Try the targets as the resource's service would."""
    if resource.reload.container:
        return in_container.probe(targets, partial(probe.probe, timeout_s=timeout_s))
    user = application.user_of(resource) if any(target.login for target in targets) else None
    return probe.probe(targets, timeout_s, user)


@hookimpl
def agent_observe(resource: Resource, applied: Applied) -> ServiceState | None:
    """Report the state of pgbouncer. pgbouncer shows the marker of the file that it has read."""
    settings = settings_of(resource)
    if settings is None or not settings.pgbouncer:
        return None
    try:
        held = pool.held(settings.console, resource.reload.timeout_s)
    except ReloadError as error:
        if not pool_signal.is_rejection(error):
            raise
        # An error here would prevent the reload that can restore the login.
        return ServiceState(
            "pgbouncer", Activity.RUNNING, outdated="its console rejects the agent's credentials"
        )
    if held is None:
        return processes.not_running(
            "pgbouncer",
            processes.named("pgbouncer"),
            "its console does not answer",
            is_required=settings.require_running,
        )
    files = pool.expected(applied.files)
    outdated = "" if files is None or held.marker == files.marker else "it shows the marker of another file"
    since_restart_s = time.monotonic() - _restarted_at.get(settings.console, -math.inf)
    is_steady = resource.reload.cmd is None and since_restart_s > _RESTART_REMEMBERED_S
    return ServiceState("pgbouncer", Activity.RUNNING, outdated=outdated, keeps_process=is_steady)


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    """RELOAD on pgbouncer's console, then wait until it has read the files to their end."""
    settings = settings_of(resource)
    if settings is None or not settings.pgbouncer or resource.reload.configured:
        return None
    timeout_s = resource.reload.timeout_s
    files = pool.expected(applied.files)
    before = pool_signal.held(settings.console, timeout_s)
    if before is None and settings.restart and applied.rollback and "pgbouncer" in applied.was_running:
        units.reload_by_command(settings.restart, resource, applied, "pgbouncer")
        return "pgbouncer restarted, because it has failed with the new files"
    if before is None:
        return "pgbouncer does not run; it reads its files when it starts"
    if files is None:  # none of the files has a marker, so the reload cannot be verified
        pool.tell(settings.console, timeout_s)
        return "pgbouncer was told to reload"
    if not pool.reload(settings.console, files, before, _settle_s(settings, applied), timeout_s):
        raise ReloadError(
            f"pgbouncer was told to reload, but after {timeout_s:g} s it has not read its files "
            "to their end; see its log"
        )
    if settings.restart is None or not (kept := pool.kept(settings.console, files, timeout_s)):
        return "pgbouncer reloaded"  # the health test reports what it has kept
    units.reload_by_command(settings.restart, resource, applied, "pgbouncer")
    _restarted_at[settings.console] = time.monotonic()
    if not pool.await_marker(settings.console, files, time.monotonic() + timeout_s, timeout_s):
        raise ReloadError(f"pgbouncer was restarted, but does not answer after {timeout_s:g} s; see its log")
    return f"pgbouncer restarted, because a reload does not change {kept}"


def _settle_s(settings: Settings, applied: Applied) -> float:
    """How long the reload may wait for logins. A server that Patroni has given up may never answer them."""
    changed = {found[1] for key in applied.keys if (found := _PATRONI_KEY.search(key))}
    if "leader" in changed:
        return 0.0
    return min(settings.settle_s, _REPLICA_SETTLE_S) if changed else settings.settle_s


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | None:
    """Check that pgbouncer has read the files that are on disk, and runs as they say."""
    settings = settings_of(resource)
    if settings is None or not settings.pgbouncer:
        return None
    files = pool.expected(applied.files)
    held = pool.held(settings.console, resource.health.timeout_s)
    if held is None:
        return Problem("pgbouncer does not run") if settings.require_running else None
    if files is not None and held.marker != files.marker:
        return Problem("pgbouncer has not read the files on disk to their end; see its log")
    if files is not None and (weak := pool.weak_tls(settings.console, files, resource.health.timeout_s)):
        return Problem(weak)
    if files is not None and (kept := pool.kept(settings.console, files, resource.health.timeout_s)):
        return Problem(
            f"pgbouncer differs from its file in {kept}, which only a restart changes; set "
            "plugins.database.restart, or stop pgbouncer, run etcd-py-agent apply --force, and start it"
        )
    return None
