"""Converts a database that is stored as a ``jdbc:`` URL for the programs that are not Java. Pure.

The parameters about TLS become standard options. A parameter that only tunes Java's driver is left out. Any
other that protects the login, or chooses the data, is refused.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace

from etcd_agent import RenderError, refuse_change

from . import options
from .model import MARIADB, MYSQL, POSTGRESQL, Database
from .option_names import standard_name
from .urls import Notation

_PROTECTS = re.compile(
    r"ssl|tls|cert|trust|keystore|encrypt|auth|credential|socketfactory|channelbinding|gss|kerberos|spnego"
    r"|rsapublickey|fips",
    re.IGNORECASE,
)
_CHOOSES_DATA = re.compile(r"currentSchema|targetServerType|readOnly|sessionVariables|initSql", re.IGNORECASE)
_OF_POSTGRESQL = {
    "channelBinding": "channel_binding",
    "gssEncMode": "gssencmode",
    "kerberosServerName": "krbsrvname",
    "requireAuth": "require_auth",
    "sslNegotiation": "sslnegotiation",
}
_TLS_VERSIONS = ("tlsVersions", "enabledTLSProtocols", "enabledSslProtocolSuites")


def written(form: Callable[[Database], str], database: Database, group: str = "") -> str:
    """Format a database's settings with the function ``form``, converting a ``jdbc:`` URL for non-Java
    programs first.

    ``group`` names the database's field that has the options for that format.
    """
    return written_together(lambda each: form(each[0]), (database,), group)


def written_together(
    form: Callable[[tuple[Database, ...]], str], databases: tuple[Database, ...], group: str
) -> str:
    """Return the text that ``form`` makes of several databases, after converting their ``jdbc:`` URLs.

    If ``form`` rejects a converted option, this returns the text without the conversion, and calls
    ``refuse_change``. The agent then writes that text only for a failover, and holds back any other change.
    Raises RenderError if ``form`` rejects both.
    """
    try:
        return form(tuple(converted(each, group) for each in databases))
    except RenderError as error:
        # The driver may lack a converted option. That is refused too, but must not stop a failover.
        try:
            text = form(tuple(map(_without_scheme, databases)))
        except RenderError:
            raise error from None
        refuse_change(str(error))
        return text


def converted(database: Database, group: str = "") -> Database:
    """Return a database that was given as a ``jdbc:`` URL in the form that non-Java programs need.

    The URL's parameters become standard options where possible. The change is refused if a parameter that
    protects the login or selects the data has no equivalent.
    """
    is_used = database.engine == POSTGRESQL or (database.engine == MYSQL and group != "pgbouncer")
    if not (database.jdbc_parameters and is_used):
        return _without_scheme(database)
    values, own = {**database.jdbc, **database.options}, database.own_options(group)
    given = {name: values[name] for name in database.jdbc_parameters if name in values and name not in own}
    rest = dict(given)
    standard = _of_postgresql(database, rest) if database.engine == POSTGRESQL else _of_mysql(database, rest)
    for name, value in rest.items():
        chooses_data = _CHOOSES_DATA.fullmatch(name) and group != "pgbouncer"
        is_known = options.is_standard(database.engine, standard_name(database.engine, name))
        is_idle = value.lower() == "false" and not name.lower().startswith("fallback")
        if (_PROTECTS.search(name) or chooses_data) and not is_known and not is_idle:
            refuse_change(
                f"/databases/{database.name}: the parameter {name!r} is only for Java, and other programs "
                "would do without it; move it from the URL to the field jdbc, and put their own option into "
                "the field options"
            )
    taken = given.keys() - rest.keys()
    others = {name: value for name, value in database.options.items() if name not in taken}
    return replace(_without_scheme(database), options=dict(sorted((standard | others).items())))


def _without_scheme(database: Database) -> Database:
    notation = Notation() if database.notation.is_of_jdbc else database.notation
    return replace(database, notation=notation, jdbc_parameters=())


def _of_postgresql(database: Database, given: dict[str, str]) -> dict[str, str]:
    """Translate the pgJDBC parameters in ``given`` into libpq options, and return those.

    The parameters that are dealt with are removed from ``given``.
    """
    found = {ours: given.pop(theirs) for theirs, ours in _OF_POSTGRESQL.items() if theirs in given}
    if found.get("gssencmode") == "allow":
        found["gssencmode"] = "prefer"
    if given.pop("ssl", "false").lower() in ("", "true"):
        found["sslmode"] = "verify-full"
    factory, mode = given.get("sslfactory", ""), database.options.get("sslmode", found.get("sslmode", ""))
    if factory.endswith(".LibPQFactory") or (
        factory.endswith(".NonValidatingFactory") and not mode.startswith("verify")
    ):
        del given["sslfactory"]
    if given.get("targetServerType") == "any" or "target_session_attrs" in database.options:
        given.pop("targetServerType", None)
    return found


def _of_mysql(database: Database, given: dict[str, str]) -> dict[str, str]:
    """Translate the TLS parameters of MySQL's and MariaDB's Java drivers into standard options, and return
    those.

    The parameters that are dealt with are removed from ``given``.
    """

    def take(name: str) -> bool | None:
        value = given.pop(name, None)
        return None if value is None else value.lower() in ("true", "yes", "1", "")

    is_mariadb = database.variant == MARIADB or "useSsl" in given
    switches = (take("useSSL"), take("useSsl"))
    is_required, verifies = take("requireSSL"), take("verifyServerCertificate")
    trusts, ignores_name = take("trustServerCertificate"), take("disableSslHostnameVerification")
    found = {}
    if "sslMode" in given:  # Both drivers then ignore the switches.
        found = options.standard(database, {"ssl-mode": given.pop("sslMode")}, set())
    elif any(switches) and is_mariadb and not trusts:
        found["ssl-mode"] = options.VERIFY_CA if ignores_name else options.VERIFY_IDENTITY
    elif False in switches:
        found["ssl-mode"] = options.DISABLED
    elif verifies or is_required or any(switches):
        found["ssl-mode"] = options.VERIFY_CA if verifies else options.REQUIRED
    if given.get("serverSslCert", "").startswith("/"):  # It can also be a resource or the text itself.
        found["ssl-ca"] = given.pop("serverSslCert")
    for name in filter(given.__contains__, _TLS_VERSIONS):
        found["tls-version"] = given.pop(name)
    return found
