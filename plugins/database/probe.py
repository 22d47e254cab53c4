"""Describes the login to each database of a resource, and has ``login.py`` try it."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence

from etcd_agent import Probe, ProbeResult, RenderError, Resource, Target, View, commands

from . import doubts, model, options
from .model import MYSQL, POSTGRESQL, REDIS, Database
from .option_names import is_about_security

_HELPER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "login.py")
_START_S = 10.0
"""What the helper may need to start on a busy host."""
_OF_ALL_DATABASES = ("pgpass.j2", "pgbouncer.ini.j2", "userlist.txt.j2", "django.py.j2")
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
_MODES = {
    "allow": "prefer", "no-verify": "require", options.DISABLED: "disable", options.PREFERRED: "prefer",
    options.REQUIRED: "require", options.VERIFY_CA: "verify-ca", options.CA_ONLY: "verify-ca",
    options.VERIFY_IDENTITY: "verify-full",
}  # fmt: skip


def has_one_database(resource: Resource) -> bool:
    """Whether each template of the resource is known to write a single database."""
    sources = (template.src.partition(":") for template in resource.templates)
    return all(plugin == model.PLUGIN and file not in _OF_ALL_DATABASES for plugin, _, file in sources)


def targets(view: View, name: str) -> Iterator[Target]:
    """Yield the databases that the resource's files may name. ``name`` is the plugin's setting."""
    has_only_one = has_one_database(view.resource)
    for database in model.valid_databases(view):
        is_used = database.name == name or not (name and has_only_one)
        is_elsewhere = database.has_service or "hostaddr" in database.options
        if is_used and database.engine in _SETTINGS and not is_elsewhere:
            # The only database of the files stays the same target, whichever key it comes from.
            title = "database" if has_only_one and not name else f"database {database.name}"
            try:
                yield _target(title, database)
            except RenderError:  # Its options are wrong, so no file has it.
                continue


def _target(title: str, database: Database) -> Target:
    """Return the target of a database. Raises RenderError."""
    given = options.standard(database, database.options, set())
    names = _SETTINGS[database.engine]
    settings = {ours: given[theirs] for theirs, ours in names.items() if given.get(theirs)}
    settings |= {"engine": database.engine, "tls": _tls_mode(database, given)}
    if database.may_be_standby:
        settings.setdefault("role", "any")
    if found := doubts.about(database, given):
        settings["doubts"] = json.dumps(found)
    addresses = tuple(_address(database.engine, host, port) for host, port in database.hosts)
    return Target(model.PLUGIN, title, addresses, settings, _login(database, given))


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


def _login(database: Database, given: Mapping[str, str]) -> dict[str, str] | None:
    """Return the login; None if it is not all in the keys, or needs a protection that the helper lacks."""
    known = {*_SETTINGS[database.engine], *_MODE_OPTIONS, *_KEY_PASSWORDS}
    if database.engine == POSTGRESQL:
        known.remove("ssl")  # It is an option of other drivers than libpq.
    of_formats = (
        name for group in model.GROUPS if group != "options" for name in database.own_options(group)
    )
    if any(map(is_about_security, [*(given.keys() - known), *of_formats])):
        return None
    if database.is_pool_only or (not database.user and database.engine != REDIS) or "passfile" in given:
        return None
    if database.notation.scheme.endswith("+sentinel"):  # The login is for the server that it names.
        return None
    login = {"user": database.user, "password": database.password, "database": database.database}
    login["options"] = given.get("options") if database.engine == POSTGRESQL else None
    login["key_password"] = next((given[name] for name in _KEY_PASSWORDS if name in given), None)
    return {name: value for name, value in login.items() if value}


def probe(wanted: Sequence[Target], timeout_s: float) -> list[Probe]:
    """Run the helper once for all targets. It gets the logins as its input, where ``ps`` cannot see them."""
    request = {
        "path": [folder for folder in sys.path if os.path.isabs(folder)],
        "timeout_s": timeout_s,
        "targets": [
            {"addresses": target.addresses, "settings": target.settings, "login": target.login}
            for target in wanted
        ],
    }
    limit_s = _START_S + 2 * timeout_s * sum(len(target.addresses) for target in wanted)
    command = (sys.executable, "-I", "-S", "-B", _HELPER)
    done = commands.run(command, timeout_s=limit_s, ends_at_stop=True, stdin=json.dumps(request).encode())
    if done.timed_out:  # The resolver has no time limit.
        return [_unanswered(target, ProbeResult.FAILS, "no answer in time") for target in wanted]
    if not done.ok:
        cause = f"the helper has ended with status {done.status}"
        return [_unanswered(target, ProbeResult.CANNOT_BE_TRIED, cause) for target in wanted]
    answers = json.loads(done.output.splitlines()[-1])
    return [_answered(target, *answer) for target, answer in zip(wanted, answers, strict=True)]


def _answered(
    target: Target, result: str, address: str, cause: str, is_rejected: bool, seen: Sequence[str]
) -> Probe:
    """Return the probe for the helper's answer. Its doubts are those ``seen``, and those about the keys."""
    found = (*seen, *json.loads(target.settings.get("doubts", "[]")))
    return Probe(target.name, ProbeResult(result), address, cause, is_rejected, found)


def _unanswered(target: Target, result: ProbeResult, cause: str) -> Probe:
    """Return the probe of a target about which the helper has said nothing."""
    return Probe(target.name, result, ", ".join(target.addresses), cause)
