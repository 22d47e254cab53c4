"""Describes the login to each database of a resource, and has the helper ``login`` try it."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from etcd_agent import (
    Probe,
    ProbeResult,
    RenderError,
    Resource,
    Target,
    View,
    last_known,
    surroundings,
)

from . import application, doubts, jdbc, model, options, pool_tls
from .model import MYSQL, POSTGRESQL, REDIS, Database
from .option_names import MYSQL_OPTIONS, POSTGRESQL_OPTIONS, asks_for_protection

_FOLDER = os.path.dirname(os.path.abspath(__file__))
_HELPER = "import runpy, sys; sys.path.append(sys.argv[1]); runpy.run_module('login.main', None, '__main__')"
_MOST_TARGETS = 24
"""For one run of the helper, so that their lists of rights fit into its output."""
_MOST_OUTPUT_BYTES = 32 << 20
_START_S = 10.0
"""What the helper may need to start on a busy host."""
_OF_ALL_DATABASES = ("pgpass.j2", "pgbouncer.ini.j2", "pgbouncer.hba.j2", "userlist.txt.j2", "django.py.j2")
_DEFAULT_SOCKETS = "/var/run/postgresql"
_SETTINGS = {
    POSTGRESQL: {
        "sslrootcert": "ca", "sslcert": "certificate", "sslkey": "key", "target_session_attrs": "role",
    },
    MYSQL: {"ssl-ca": "ca", "ssl-capath": "ca_folder", "ssl-cert": "certificate", "ssl-key": "key"},
    REDIS: {
        "ssl_ca_certs": "ca", "ssl_ca_path": "ca_folder", "ssl_certfile": "certificate", "ssl_keyfile": "key",
    },
}  # fmt: skip
"""The options that the helper gets, with its names for them."""
_MODE_OPTIONS = ("sslmode", "ssl-mode", "ssl", "ssl_cert_reqs", "ssl_check_hostname")
_KEY_PASSWORDS = ("sslpassword", "ssl_password")
_OF_LIBRARIES = {POSTGRESQL: tuple(POSTGRESQL_OPTIONS), MYSQL: MYSQL_OPTIONS, REDIS: ()}
_NOT_FOR_PROBES = ("sslkeylogfile", "service", "replication", "requiressl")
_MODES = {
    "allow": "prefer", "no-verify": "require", options.DISABLED: "disable", options.PREFERRED: "prefer",
    options.REQUIRED: "require", options.VERIFY_CA: "verify-ca", options.CA_ONLY: "verify-ca",
    options.VERIFY_IDENTITY: "verify-full",
}  # fmt: skip


def has_one_database(resource: Resource) -> bool:
    """Whether each template of the resource is known to write a single database."""
    sources = (source.partition(":") for source in application.sources_of(resource))
    return all(plugin == model.PLUGIN and file not in _OF_ALL_DATABASES for plugin, _, file in sources)


def targets(
    view: View,
    name: str,
    known_values: Mapping[str, str] | None = None,
    of_pool: Mapping[str, str] | None = None,
) -> Iterator[Target]:
    """Yield the databases that the resource's files may name. ``name`` is the plugin's setting.

    ``of_pool`` has the options of TLS that pgbouncer uses instead of those of each database.
    """
    is_only_pool = application.formats_of(view.resource) <= {"pgbouncer", "userlist"}
    has_only_one, databases = has_one_database(view.resource), model.valid_databases(view)
    chosen = name or last_known.choice_in(
        known_values or {}, model.DEFAULT, [each.name for each in databases]
    )
    for database in databases:
        is_used = database.name == chosen or not (chosen and has_only_one)
        is_elsewhere = database.has_service or "hostaddr" in database.options
        if is_used and database.engine in _SETTINGS and not is_elsewhere:
            # The only database of the files stays the same target, whichever key it comes from.
            title = "database" if has_only_one and not name else f"database {database.name}"
            try:
                is_pooled = of_pool and database.engine == POSTGRESQL
                if not (is_pooled and is_only_pool):
                    yield target_of(title, database, view.resource)
                if of_pool and is_pooled:
                    pooled = pool_tls.with_options(jdbc.converted(database), of_pool)
                    yield target_of(title if is_only_pool else f"{title} of the pool", pooled, view.resource)
            except RenderError:  # Its options are wrong, so no file has it.
                continue


def target_of(title: str, database: Database, resource: Resource) -> Target:
    """Return the target of a database. Raises RenderError."""
    if not application.formats_of(resource) & {"jdbc", "spring"}:
        database = jdbc.converted(database)
    given = options.standard(database, database.options, set())
    names = _SETTINGS[database.engine]
    settings = {ours: given[theirs] for theirs, ours in names.items() if given.get(theirs)}
    settings |= {"engine": database.engine, "tls": _tls_mode(database, given)}
    settings["reader"] = reader = application.reader_of(resource, database)
    has_default_socket = reader == application.LIBRARY or "php" in application.formats_of(resource)
    if database.engine == MYSQL and has_default_socket and given.get("protocol", "").lower() != "tcp":
        settings["localhost_is_socket"] = "true"
    if options.flag(given.get("ssl_check_hostname", "")):
        settings["checks_name"] = "true"
    if protections := _protections(database, given):
        settings["protections"] = json.dumps(protections, sort_keys=True)
    if given.get("sslmode") == "allow":  # A plan must not log in with a weaker mode than the host's.
        settings["prefers_plain"] = "true"
    if database.may_be_standby:
        settings.setdefault("role", "any")
    if found := doubts.about(database, given, resource):
        settings["doubts"] = json.dumps(found)
    addresses = tuple(_address(database.engine, host, port) for host, port in database.hosts)
    return Target(model.PLUGIN, title, addresses, settings, _login(database, given, resource))


def _address(engine: str, host: str, port: int) -> str:
    """Return ``HOST:PORT``, or the path of a socket."""
    if host and not host.startswith("/"):
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return f"{host or _DEFAULT_SOCKETS}/.s.PGSQL.{port}" if engine == POSTGRESQL else host


def _tls_mode(database: Database, given: Mapping[str, str]) -> str:
    """Return the mode of TLS by libpq's name for it."""
    if database.engine == REDIS:
        if not options.flag(given.get("ssl", "false")):
            return "disable"
        if given.get("ssl_cert_reqs", "").lower() in ("none", "cert_none"):
            return "require"
        return "verify-ca" if options.flag(given.get("ssl_check_hostname", "")) is False else "verify-full"
    mode = given.get("sslmode") or given.get("ssl-mode") or "prefer"
    if given.get("sslrootcert") == "system":
        return "verify-full"
    if mode == "require" and given.get("sslrootcert"):  # libpq verifies as soon as it has a CA.
        return "verify-ca"
    return _MODES.get(mode, mode)


def _protections(database: Database, given: Mapping[str, str]) -> dict[str, str]:
    """Return the options that ask for a protection which the drivers in Python lack."""
    known = {*_SETTINGS[database.engine], *_MODE_OPTIONS, *_KEY_PASSWORDS}
    if database.engine == POSTGRESQL:
        known.remove("ssl")  # It is an option of other drivers than libpq.
    wanted = {name: value for name, value in given.items() if asks_for_protection(name, value)}
    # The value of an unknown option may be a secret.
    standard = _OF_LIBRARIES[database.engine]
    return {name: value if name in standard else "" for name, value in wanted.items() if name not in known}


def _login(database: Database, given: Mapping[str, str], resource: Resource) -> dict[str, str] | None:
    """Return the login; None if it is not all in the keys, or needs a protection that no client here has."""
    for group in application.option_groups(resource):
        own = database.own_options(group).items()
        if any(
            asks_for_protection(name, value) or asks_for_protection(name, given.get(name, ""))
            for name, value in own
        ):
            return None
    protections = _protections(database, given)
    if not all(protections.values()) or "requiressl" in protections:
        return None
    if ":" in given.get("sslkey", ""):  # libpq would load the part before the colon as code.
        return None
    if database.is_pool_only or (not database.user and database.engine != REDIS) or "passfile" in given:
        return None
    if database.notation.scheme.endswith("+sentinel"):  # The login is for the server that it names.
        return None
    login = {"user": database.user, "password": database.password, "database": database.database}
    if database.engine == POSTGRESQL:
        login |= {
            "options": given.get("options"),
            "parameters": json.dumps(_for_libpq(given), sort_keys=True),
        }
    if database.engine == MYSQL:
        login |= {"charset": given.get("default-character-set"), "init_command": given.get("init-command")}
    login["key_password"] = next((given[name] for name in _KEY_PASSWORDS if name in given), None)
    return {name: value for name, value in login.items() if value}


def _for_libpq(given: Mapping[str, str]) -> dict[str, str]:
    names = given.keys() & POSTGRESQL_OPTIONS.keys() - set(_NOT_FOR_PROBES)
    return {name: given[name] for name in names if (name, given[name]) != ("sslmode", "no-verify")}


def probe(wanted: Sequence[Target], timeout_s: float, user: Mapping[str, Any] | None = None) -> list[Probe]:
    """Try the targets, as ``user`` if the agent may become that user."""
    found: dict[int, Probe] = {}
    needs = [_needs_hidden_files(target, user) for target in wanted]
    for sees_homes in (False, True):
        places = [at for at, need in enumerate(needs) if need == sees_homes]
        for batch in (places[at : at + _MOST_TARGETS] for at in range(0, len(places), _MOST_TARGETS)):
            answers = _run_helper([wanted[at] for at in batch], timeout_s, user, sees_homes=sees_homes)
            found.update(zip(batch, answers, strict=True))
    return [found[at] for at in range(len(wanted))]


def _needs_hidden_files(target: Target, user: Mapping[str, Any] | None) -> bool:
    """Whether the login needs files that the agent's sandbox hides, and may use these files."""
    if target.login is None or surroundings.is_container():
        return False
    settings = target.settings
    public = [settings.get(name, "") for name in ("ca", "ca_folder", "certificate")]
    public += json.loads(settings.get("protections", "{}")).values()
    private = [settings.get("key", ""), *target.addresses]
    lacks_ca = settings.get("tls", "").startswith("verify") and "ca" not in settings
    if user and settings["engine"] == POSTGRESQL and (lacks_ca or "password" not in target.login):
        private.append(user["home"])  # libpq then reads ~/.postgresql or ~/.pgpass.
    if any(map(surroundings.is_hidden, private)):
        return user is not None  # Whoever writes the keys must not get the use of another user's secrets.
    return any(map(surroundings.is_hidden, public))


def _run_helper(
    wanted: Sequence[Target], timeout_s: float, user: Mapping[str, Any] | None, *, sees_homes: bool
) -> list[Probe]:
    """Run the helper once for all targets. It gets the logins as its input, where ``ps`` cannot see them."""
    request = {
        "path": [folder for folder in sys.path if os.path.isabs(folder)],
        "timeout_s": timeout_s,
        "user": user,
        "targets": [
            {"addresses": target.addresses, "settings": target.settings, "login": target.login}
            for target in wanted
        ],
    }
    limit_s = _START_S + 3 * timeout_s * sum(len(target.addresses) for target in wanted)
    command = (sys.executable, "-I", "-S", "-B", "-c", _HELPER, _FOLDER)
    run = surroundings.run_with_hidden_files if sees_homes else surroundings.network().run
    done = run(
        command,
        limit_s,
        ends_at_stop=True,
        stdin=json.dumps(request).encode(),
        most_bytes=_MOST_OUTPUT_BYTES,
    )
    if done.timed_out:  # The resolver has no time limit.
        return [_unanswered(target, ProbeResult.FAILS, "no answer in time") for target in wanted]
    if not done.ok and sees_homes:  # systemd may refuse the unit.
        return _run_helper(wanted, timeout_s, user, sees_homes=False)
    if not done.ok:
        cause = f"the helper has ended with status {done.status}"
        return [_unanswered(target, ProbeResult.CANNOT_BE_TRIED, cause) for target in wanted]
    answers = json.loads(done.output.splitlines()[-1])
    return [_answered(target, answer) for target, answer in zip(wanted, answers, strict=True)]


def _answered(target: Target, answer: Mapping[str, Any]) -> Probe:
    """Return the probe for the helper's answer, with the doubts about the keys."""
    of_keys = json.loads(target.settings.get("doubts", "[]"))
    return Probe(
        target.name,
        ProbeResult(answer["result"]),
        answer["address"] or (", ".join(target.addresses) if answer["cause"] else ""),
        answer["cause"],
        answer["is_rejected"],
        (*answer["doubts"], *of_keys),
        answer["counts_against"],
        tuple(answer["server_marks"]),
        answer["is_locked"],
        dict(answer["rights"]),
        tuple(answer["ruled_out"]),
        tuple(answer["minor_doubts"]),
        (*answer["tolerated"], *doubts.tolerated_after(of_keys)),
    )


def _unanswered(target: Target, result: ProbeResult, cause: str) -> Probe:
    """Return the probe of a target about which the helper has said nothing."""
    return Probe(target.name, result, ", ".join(target.addresses), cause)
