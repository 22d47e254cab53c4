"""Makes sure that pgbouncer reaches each server with the TLS that its database requires. Pure.

pgbouncer has one set of TLS settings for all servers. Other options of a database, such as a timeout, are
for its clients and do not concern the pool.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace

from etcd_agent import refuse_change

from . import differences
from .model import Database, Pool
from .option_names import is_about_security
from .options import POSTGRESQL_MODES, flag
from .postgresql_drivers import with_implied_mode

MODE = "server_tls_sslmode"
_SETTINGS = {
    "sslmode": MODE,
    "sslrootcert": "server_tls_ca_file",
    "sslcert": "server_tls_cert_file",
    "sslkey": "server_tls_key_file",
}
_REQUIRING = POSTGRESQL_MODES[POSTGRESQL_MODES.index("require") :]
_EXPECTS = f";; The main file needs at least: {MODE} = "
_LEAVE_OUT = "give it an empty value under pgbouncer to leave it out"


def left_out(database: Database) -> set[str]:
    """The options that have an empty value under ``pgbouncer``."""
    about_servers = (
        name for name in database.pgbouncer if is_about_security(name) or name == "target_session_attrs"
    )
    return {name for name in about_servers if not database.pgbouncer[name]}


def secured(databases: Sequence[Database], pool: Pool, *, has_console: bool) -> tuple[Pool, list[str]]:
    """The pool with the settings that the databases need, and comments for ``expected_mode``.

    Raises RenderError if pgbouncer cannot meet a requirement, or the settings do not.
    """
    needs = [(each, _needs(each)) for each in databases]
    strict = [(each, settings) for each, settings in needs if settings]
    if not strict:
        return pool, []
    database, wanted = max(strict, key=lambda pair: _REQUIRING.index(pair[1][MODE]))
    extra = differences.sections("\n".join(("[pgbouncer]", *pool.extra["pgbouncer"])))["pgbouncer"]
    given = {**pool.settings, **extra}
    for each, settings in strict:
        if each.is_sealed:
            _refuse_other_trust(each, settings, pool)
    if MODE in given:
        if not suffices(given[MODE], wanted[MODE]):
            database.refuse(f"the option 'sslmode' needs a stricter {MODE} of pgbouncer; or {_LEAVE_OUT}")
        return pool, []
    if not given:
        # In an included file, a section [pgbouncer] would reset the settings of the main file.
        if not has_console:
            refuse_change(
                f"/databases/{database.name}: the option 'sslmode' has no effect unless pgbouncer's main "
                f"file sets {MODE}; set the plugin's setting pgbouncer, so that the agent can verify that, "
                f"or {_LEAVE_OUT}"
            )
        return pool, [_EXPECTS + wanted[MODE]]
    if any(settings != wanted for _, settings in needs):
        database.refuse(
            f"the option 'sslmode' or its files differ from those of another database, but pgbouncer has one "
            f"setting for all servers; set the key /pgbouncer/{MODE}, or {_LEAVE_OUT}"
        )
    added = {name: value for name, value in wanted.items() if name not in given}
    return replace(pool, settings={**pool.settings, **added}), []


def _refuse_other_trust(database: Database, wanted: Mapping[str, str], pool: Pool) -> None:
    """Refuse the change if pgbouncer's setting for the servers' CA differs from the CA file in a database's
    sealed URL.
    """
    setting = _SETTINGS["sslrootcert"]
    if setting in wanted and pool.settings.get(setting, wanted[setting]) != wanted[setting]:
        refuse_change(
            f"/pgbouncer/{setting} differs from the option 'sslrootcert' in the sealed URL of "
            f"/databases/{database.name}: name the same file in both",
            is_public=True,
        )


def _needs(database: Database) -> Mapping[str, str]:
    """pgbouncer's settings for a database that requires TLS; none for another."""
    omitted = left_out(database)
    options = {
        name: value for name, value in with_implied_mode(database).options.items() if name not in omitted
    }
    if len(database.hosts) > 1 and options.get("target_session_attrs", "any") != "any":
        database.refuse(
            f"pgbouncer uses all hosts in turn, without the option 'target_session_attrs'; {_LEAVE_OUT}"
        )
    for name, value in options.items():
        is_harmless = flag(value) is False or value in ("disable", "prefer") or name == "sslsni"
        if is_about_security(name) and name not in _SETTINGS and not is_harmless:
            database.refuse(f"for pgbouncer, the option {name!r} cannot be translated; {_LEAVE_OUT}")
    if options.get("sslmode") == "no-verify":
        options["sslmode"] = "require"
    if options.get("sslmode") not in _REQUIRING:
        return {}
    # Without a file, pgbouncer uses the CAs of the system.
    return {_SETTINGS[name]: options[name] for name in _SETTINGS if options.get(name, "system") != "system"}


def as_options(settings: Mapping[str, str]) -> dict[str, str]:
    """Translate pgbouncer's settings for TLS to its servers into libpq options; empty if none is set."""
    options = {name: settings[setting] for name, setting in _SETTINGS.items() if settings.get(setting)}
    if options and not options.setdefault("sslmode", "prefer").startswith("verify"):
        options.pop("sslrootcert", None)  # Unlike libpq, pgbouncer does not verify just because it has a CA.
    return options


def with_options(database: Database, of_pool: Mapping[str, str]) -> Database:
    """Return a copy of the database whose security options are replaced by pgbouncer's, ``of_pool``.

    The copy describes the connection that pgbouncer would make. ``of_pool`` is a result of ``as_options``.
    """
    others = {name: value for name, value in database.options.items() if not is_about_security(name)}
    own = {name: value for name, value in database.pgbouncer.items() if not is_about_security(name)}
    return replace(database, options={**others, **of_pool}, pgbouncer=own)


def expected_mode(text: str) -> str:
    """The mode that an included file expects of the main file; "" for none."""
    found = re.search(rf"^{_EXPECTS}(\S+)$", text, re.MULTILINE)
    return found[1] if found else ""


def suffices(mode: str, wanted: str) -> bool:
    return mode in _REQUIRING and wanted in _REQUIRING[: _REQUIRING.index(mode) + 1]
