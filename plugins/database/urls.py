"""Reads a database that is given as one URL into the fields of a database. Pure.

No message quotes any part of the URL: after a character that should have been percent-encoded, any part may
be a piece of the password.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote, unquote

from .option_names import POSTGRESQL_OPTIONS, REPEATABLE, is_about_security, standard_name

# The scheme of a URL, or the field "engine" -> the engine and its default port.
ENGINES = {
    "postgresql": ("postgresql", 5432), "mysql": ("mysql", 3306), "redis": ("redis", 6379),
    "mongodb": ("mongodb", 27017), "postgres": ("postgresql", 5432), "mariadb": ("mysql", 3306),
    "mongodb+srv": ("mongodb", 27017),
}  # fmt: skip
_SCHEMES = {"pgsql": "postgresql", "postgis": "postgresql", "mysql2": "mysql", "rediss": "redis"}
_URL = re.compile(
    r"(?P<jdbc>jdbc:)?(?P<scheme>[A-Za-z][A-Za-z0-9+_]*)://(?:(?P<login>[^/?#]*)@)?(?P<hosts>[^/?#@]*)"
    r"(?:/(?P<path>[^/?#@]*))?(?:\?(?P<query>[^#]*))?"
)
_HOST = re.compile(r"(\[[^\]]+\]|[^:\[\]]*)(?::([0-9]{1,5}))?")
_PARAMETER = re.compile(r"([A-Za-z][A-Za-z0-9_.-]{0,99})=(.*)")
_FIELDS = {
    "user": "user", "password": "password", "host": "host", "port": "port", "dbname": "database",
    "database": "database", "db": "database", "socket": "host", "unix_socket": "host",
}  # fmt: skip
# The libpq of EL 8 and 9 knows "read-write", but not "primary".
_SERVER_TYPES = {
    "primary": "read-write", "master": "read-write", "secondary": "standby", "slave": "standby",
    "preferSecondary": "prefer-standby", "preferSlave": "prefer-standby",
}  # fmt: skip
_ENCODE = "in user and password, write / ? # % as %2F %3F %23 %25"
_FORM = f"expected a URL of the form ENGINE://USER:PASSWORD@HOST:PORT/DATABASE?OPTION=VALUE; {_ENCODE}"


@dataclass(frozen=True, slots=True)
class Notation:
    """How a URL was written. Its application may understand no other scheme, or other name of a socket."""

    scheme: str = ""
    """With ``jdbc:`` and ``+driver``; "" for a database that is not given as a URL."""
    first_host: str = ""
    """The first host before the path. A parameter may override it."""
    parameters: tuple[str, ...] = ()
    """The names of the parameters, as often as they occur."""
    with_plus: tuple[tuple[str, str, str], ...] = ()
    """Name, value and encoded text of each option with a bare "+", which some readers take as a space."""

    @property
    def is_of_jdbc(self) -> bool:
        return self.scheme.startswith("jdbc:")

    @property
    def is_of_libpq(self) -> bool:
        """Whether libpq reads this scheme. It takes a "+" in a parameter as it is."""
        return self.scheme == "postgresql"

    @property
    def host_parameter(self) -> str:
        """The name of the parameter that has the host or the socket, or ""."""
        return next((name for name in self.parameters if _FIELDS.get(name) == "host"), "")


def read(text: str) -> tuple[dict[str, Any], Notation]:
    """The fields that the URL has, with unchecked values, and its notation. Raises ValueError."""
    url = _URL.fullmatch(text.strip())
    if url is None and re.match(r"[^/]*://(?:[^/]*@)?//", text):
        raise ValueError(f"{_FORM}; write a socket as ?host=/DIRECTORY")
    # Without a path, an "@" in the options is the end of a password with a question mark.
    if url is None or (url["path"] is None and "@" in (url["query"] or "")):
        raise ValueError(_FORM)
    scheme = url["scheme"].lower()
    # SQLAlchemy writes its driver after a "+".
    name = scheme if scheme in ENGINES else scheme.partition("+")[0]
    name = _SCHEMES.get(name, name)
    if name not in ENGINES:
        raise ValueError(f"expected a URL whose scheme is one of {', '.join(ENGINES)}, rediss")
    engine, default_port = ENGINES[name]
    fields: dict[str, Any] = {"engine": name, **_servers(url["hosts"], default_port)}
    notation = Notation(
        scheme=(url["jdbc"] or "") + re.sub(r"^postgres\b", "postgresql", scheme),  # SQLAlchemy needs this
        first_host=fields.get("host", "").partition(",")[0].strip("[]"),
        parameters=tuple(re.findall(r"(?:^|&)([^&=]+)=", url["query"] or "")),
    )
    user, colon, password = (url["login"] or "").partition(":")
    if user:
        fields["user"] = _decoded(user)
    if colon:
        fields["password"] = _decoded(password)
    if url["path"]:
        fields["database"] = _decoded(url["path"])
    options = _parameters(url["query"] or "", is_plus_a_space=not notation.is_of_libpq)
    fields |= {_FIELDS[each]: options.pop(each) for each in list(options) if each in _FIELDS}
    with_plus = tuple(
        (option, options[option], "+".join(quote(_decoded(part), safe="") for part in written.split("+")))
        for option, _, written in (pair.partition("=") for pair in (url["query"] or "").split("&"))
        if "+" in written and option in options and notation.parameters.count(option) == 1
    )
    if re.search(r"(?:^|,)(?:\[[^\]]+\]|[^:,/]+):[0-9]+(?:,|$)", fields.get("host", "")):
        fields |= _servers(fields["host"], default_port)  # SQLAlchemy's form: host=a:1&host=b:2
    if scheme.partition("+")[0] == "rediss" or scheme in ("redis+ssl", "redis+tls"):
        options["ssl"] = "true"
    if url["jdbc"] and engine in ("postgresql", "mysql"):
        fields["jdbc"] = _of_jdbc(engine, options)
    return {**fields, "options": options}, replace(notation, with_plus=with_plus)


def _servers(text: str, default_port: int) -> dict[str, str]:
    if not text:
        return {}
    hosts, ports = [], []
    for server in text.split(","):
        if not (found := _HOST.fullmatch(server)):
            raise ValueError(_FORM)
        hosts.append(_decoded(found[1]))
        ports.append(found[2])
    if not any(ports):
        return {"host": ",".join(hosts)}
    return {"host": ",".join(hosts), "port": ",".join(port or str(default_port) for port in ports)}


def _parameters(query: str, *, is_plus_a_space: bool) -> dict[str, str]:
    found: dict[str, str] = {}
    for pair in filter(None, query.split("&")):
        if not (parameter := _PARAMETER.fullmatch(pair)):
            raise ValueError(_FORM)
        name, value = parameter.groups()
        if name in found and name.lower() not in (REPEATABLE, "host"):
            raise ValueError("expected each parameter of the URL only once")
        value = _decoded(value.replace("+", " ") if is_plus_a_space else value)
        found[name] = f"{found[name]}{',' if name == 'host' else ';'}{value}" if name in found else value
    return found


def _of_jdbc(engine: str, options: dict[str, str]) -> dict[str, str]:
    """Take out the options that only JDBC knows. ``jdbc.py`` converts them for other programs."""
    if engine == "postgresql" and options.get("ssl") == "true":
        del options["ssl"]
        options.setdefault("sslmode", "verify-full")  # as in the driver
    if engine == "postgresql" and re.fullmatch(r"[\w,]+", options.get("currentSchema", "")):
        search_path = f"-c search_path={options.pop('currentSchema')}"
        options["options"] = f"{options.get('options', '')} {search_path}".lstrip()
    if engine == "postgresql" and (role := _SERVER_TYPES.get(options.get("targetServerType", ""))):
        options.setdefault("target_session_attrs", role)  # or the other formats would write to a standby
    shared = POSTGRESQL_OPTIONS if engine == "postgresql" else ()
    names = [name for name in options if not is_about_security(name)]
    return {name: options.pop(name) for name in names if standard_name(engine, name) not in shared}


def _decoded(text: str) -> str:
    if re.search(r"%(?![0-9A-Fa-f]{2})", text):
        raise ValueError(f"expected two hexadecimal digits after each % of the URL; {_ENCODE}")
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError:
        raise ValueError(f"expected UTF-8 in the percent-encoded parts of the URL; {_ENCODE}") from None
