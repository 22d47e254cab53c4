"""Reads how databases are reached from the keys, once for every format. Pure.

A database is one JSON object or one URL at ``/databases/NAME``, or one key for each field below it, whose
value is used unchanged. Names, hosts, ports and options must match a whitelist. User, password and database
name may be any text without control characters; ``formats`` quotes them.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn

from etcd_agent import RenderError, View, last_known, refuse_change, syntax, warn

from ..common import patroni
from ..common.extra_lines import Extra, Lines
from ..common.key_reader import HOST, NAME, Reader, choice, matching, port, shown
from . import sealed_url, urls

PLUGIN = "database"
POSTGRESQL, MYSQL, REDIS, MONGODB = "postgresql", "mysql", "redis", "mongodb"
MARIADB, MONGODB_SRV = "mariadb", "mongodb+srv"
MARKER = "etcd_py_agent"  # the last entry of pgbouncer's [databases]
FALLBACK = "*"
"""The name of pgbouncer's entry for all databases that have no entry of their own."""
DEFAULT = "database"
"""The subject of the choice that ``default_among`` remembers."""
DEFAULT_SOCKET = ""
"""The host of a PostgreSQL URL that names none: the socket folder that libpq was built with."""
_FIELDS = ("engine", "host", "port", "user", "password", "database", "patroni", "role", "url")
GROUPS = ("options", "jdbc", "pgbouncer", "go", "dotnet", "rails", "django", "php", "sqlalchemy")
_SECTIONS = ("users", "peers")
LEVELS = ("/pgbouncer", "/pgbouncer/users", "/pgbouncer/peers", "/databases")
# With these settings of pgbouncer a key could write any file of its user, or make that user root.
_HOST_SETTINGS = ("logfile", "pidfile", "unix_socket_dir", "user")
_OPTION = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,99}")
_CLUSTER = matching(re.compile(r"(?:/[^/\s]+)+"), "the key of a cluster, such as /service/main")
_SOCKET = re.compile(r"/[A-Za-z0-9._+/:-]*")  # those of Cloud SQL have colons
_NUMBER = re.compile(r"[0-9]{1,5}")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_NOWHERE = (("127.0.0.1", 1),)
"""The address of an entry that has never had a server. Without an entry, pgbouncer would use FALLBACK."""

OnDisk = Callable[[str], str]
"""Gives "HOSTS PORTS" of a database in the resource's present files, or ""."""


@dataclass(frozen=True, slots=True)
class Database:
    """The connection data for all formats.

    ``hosts`` are names, IP addresses without brackets, socket folders, or DEFAULT_SOCKET. ``user`` is "" if
    there is none. ``variant`` is MARIADB, MONGODB_SRV or "".
    """

    name: str
    engine: str
    hosts: tuple[tuple[str, int], ...]
    user: str
    password: str | None
    database: str
    options: Mapping[str, str] = field(default_factory=dict)
    jdbc: Mapping[str, str] = field(default_factory=dict)
    pgbouncer: Mapping[str, str] = field(default_factory=dict)
    go: Mapping[str, str] = field(default_factory=dict)
    dotnet: Mapping[str, str] = field(default_factory=dict)
    rails: Mapping[str, str] = field(default_factory=dict)
    django: Mapping[str, str] = field(default_factory=dict)
    php: Mapping[str, str] = field(default_factory=dict)
    sqlalchemy: Mapping[str, str] = field(default_factory=dict)
    variant: str = ""
    notation: urls.Notation = field(default=urls.Notation(), compare=False)
    has_default_user: bool = field(default=False, compare=False)
    """Whether a URL leaves the user to the driver, which takes the account that the application runs as."""
    left_open: tuple[str, ...] = field(default=(), compare=False)
    """Which of "port" and "database" a URL leaves to the driver's environment or files."""
    url_options: tuple[str, ...] = field(default=(), compare=False)
    """The names of the options that come from a URL."""
    jdbc_parameters: tuple[str, ...] = field(default=(), compare=False)
    """The names of the parameters of a ``jdbc:`` URL. Their values are in ``options`` or ``jdbc``."""
    may_be_standby: bool = field(default=False, compare=False)
    """Whether the keys ask Patroni for other members than its leader."""
    is_sealed: bool = field(default=False, compare=False)
    """Whether its address and its password are one sealed value."""

    @property
    def stated_port(self) -> str:
        return "" if "port" in self.left_open else self.port_list

    @property
    def stated_database(self) -> str:
        return "" if "database" in self.left_open else self.database

    @property
    def has_service(self) -> bool:
        """Whether a URL leaves what it does not state to an entry of libpq's service file."""
        return self.engine == POSTGRESQL and "service" in self.url_options

    @property
    def host_list(self) -> str:
        return ",".join(host for host, _ in self.hosts)

    @property
    def port_list(self) -> str:
        return ",".join(str(port) for _, port in self.hosts)

    @property
    def is_pool_only(self) -> bool:
        """Whether this is only an entry of pgbouncer, whose clients bring the user or the database's name."""
        if self.has_service and self.name != FALLBACK:
            return False
        return self.engine == POSTGRESQL and not ((self.user or self.has_default_user) and self.database)

    def own_options(self, group: str) -> Mapping[str, str]:
        """The options in the terms of one driver; none for the group ""."""
        found: Mapping[str, str] = getattr(self, group) if group else {}
        return found

    def refuse(self, reason: str) -> NoReturn:
        # The path of a key stays readable if the name is also the user's, which is masked.
        raise RenderError(f"/databases/{self.name}: {reason}")

    def only_host(self, form: str) -> tuple[str, int]:
        """The host for a format that supports only one. RenderError if there are several."""
        if len(self.hosts) != 1:
            self.refuse(f"{form} knows one host, not {len(self.hosts)}")
        return self.hosts[0]

    def without_default_socket(self, form: str) -> Database:
        """The database for a driver that cannot find libpq's default socket: at localhost, with a warning."""
        if all(host != DEFAULT_SOCKET for host, _ in self.hosts):
            return self
        warn(
            f"/databases/{self.name}: the URL means libpq's default socket, which {form} cannot find, so it "
            "gets TCP to localhost; name the host in the URL"
        )
        return replace(self, hosts=tuple((host or "localhost", port) for host, port in self.hosts))

    def need_address(self, form: str) -> None:
        """Raise RenderError if only the service file, which the format cannot use, has the address."""
        if not self.has_service:
            return
        reason = f"{form} cannot follow the option 'service'; name host, port and database in the URL"
        if not self.host_list or "database" in self.left_open:
            self.refuse(reason)
        if not self.stated_port:
            warn(f"/databases/{self.name}: {reason}")

    def need(self, form: str, *engines: str) -> None:
        """Raise RenderError if the format is for other engines."""
        if self.engine not in engines:
            self.refuse(f"{form} is for {' and '.join(engines)}, not for {self.engine}")


@dataclass(frozen=True, slots=True)
class Pool:
    """pgbouncer's own part: settings, passwords of clients, users, peers, and extra lines by section."""

    settings: Mapping[str, str]
    clients: Mapping[str, str]
    users: Mapping[str, Mapping[str, str]]
    peers: Mapping[str, Mapping[str, str]]
    extra: Mapping[str, Lines]


def databases(view: View, on_disk: OnDisk | None = None) -> tuple[Database, ...]:
    """All databases, by name. RenderError names the first wrong key."""
    reader = _Reader(view, on_disk)
    return tuple(reader.database(name) for name in reader.database_names())


def valid_databases(view: View) -> list[Database]:
    """The databases whose keys are right. A wrong one matters only to the templates that use it."""
    reader, found = _Reader(view), []
    for name in view.ls("/databases") if view.resource.covers("/databases") else ():
        with contextlib.suppress(RenderError):
            found.append(reader.database(name))
    return found


def clusters(view: View) -> list[str]:
    """The keys of the Patroni clusters that the databases name, even if their other fields are wrong."""
    reader, found = _Reader(view), set()
    for name in view.ls("/databases") if view.resource.covers("/databases") else ():
        with contextlib.suppress(RenderError, RecursionError):
            found.add(reader.cluster(name))
    return sorted(found - {""})


def database(view: View, name: str) -> Database:
    """The database ``name``; "" for the only database, or for the one that has been the only database."""
    reader = _Reader(view)
    names = reader.database_names()
    name = name or default_among(names)
    if name not in names:
        known = ", ".join(names) or "none"
        wanted = f"there is no database {name!r}" if name else "which database? (setting name)"
        raise RenderError(f"{wanted}; known below {view.resource.prefix}/databases: {known}")
    found = reader.database(name)
    if found.is_pool_only:
        missing = "database" if found.user else "user"
        reader.fail(f"/databases/{name}", f"the field {missing!r} is missing; only pgbouncer needs none")
    return found


def default_among(names: Collection[str], subject: str = DEFAULT) -> str:
    """The database of files that name none, or "". The files keep it when further databases are added."""
    name = last_known.choose(subject, names)
    if name and len(names) > 1:
        warn(f"the files keep /databases/{name}, but there are several now; name it in the setting name")
    return name


def pool(view: View) -> Pool:
    """The settings below ``/pgbouncer`` and ``/clients``."""
    reader = _Reader(view)
    names = [name for name in reader.children("/pgbouncer") if name not in _SECTIONS]
    settings = {name: reader.setting(f"/pgbouncer/{name}") for name in names}
    clients = {name: reader.text(f"/clients/{name}", _text, "") for name in reader.children("/clients")}
    users, peers = (reader.section(f"/pgbouncer/{name}") for name in _SECTIONS)
    extra = Extra(view, PLUGIN, LEVELS)
    return Pool(
        settings, clients, users, peers, {place.rpartition("/")[2]: extra.at(place) for place in LEVELS}
    )


class _Reader(Reader):
    def __init__(self, view: View, on_disk: OnDisk | None = None) -> None:
        super().__init__(view)
        self._on_disk = on_disk

    def database_names(self) -> list[str]:
        names = self._view.ls("/databases") if self._view.resource.covers("/databases") else []
        for name in names:
            if name != FALLBACK and not NAME.fullmatch(name):
                self.fail(
                    f"/databases/{name}", "expected a name of letters, digits, '_', '.' and '-', or '*'"
                )
        return names

    def cluster(self, name: str) -> str:
        """The field ``patroni`` of a database, or ""."""
        top = f"/databases/{name}"
        if self.exists(top):
            return self.field(top, self.fields(top, "url"), "patroni", _CLUSTER, "")
        return self.text(f"{top}/patroni", _CLUSTER, "")

    def database(self, name: str) -> Database:
        top = f"/databases/{name}"
        data = self._object(top, "url") if self.exists(top) else self._tree(top)
        self.names(top, data, (*_FIELDS, *GROUPS))
        has_url, has_host_field = "url" in data, "host" in data
        of_url, written = self.field(top, data, "url", _url) if has_url else ({}, urls.Notation())
        is_sealed = (
            self._view.is_sealed(top) if self.exists(top) else has_url and self._view.is_sealed(f"{top}/url")
        )
        if is_sealed and not self.exists(top):
            data = self._beside_sealed_url(top, data, of_url)
            has_host_field = "host" in data
        url_options = tuple(of_url.get("options", ()))
        data, notation = self._with_url(top, data) if has_url else (data, urls.Notation())
        named = self.field(top, data, "engine", choice(tuple(urls.ENGINES)), POSTGRESQL)
        engine, default_port = urls.ENGINES[named]
        if engine != POSTGRESQL and (name == FALLBACK or "patroni" in data):
            self.fail(top, f"'*' and patroni are for {POSTGRESQL}, not for {engine}")
        needs_user = engine == MYSQL or (engine == POSTGRESQL and "password" in data)
        user = self.field(top, data, "user", _filled, None if needs_user else "")
        if engine == REDIS:
            database = self.field(top, data, "database", _number, "0")
        else:
            database = self.field(top, data, "database", _filled, "" if name == FALLBACK else name)
        if has_url and "database" not in data and name != FALLBACK:
            # What these URLs mean. MongoDB would look for the user in a database that we added.
            of_libpq = "" if "service" in url_options else user or name
            database = {POSTGRESQL: of_libpq, MONGODB: ""}.get(engine, database)
        if engine == MONGODB and "password" in data and not user:
            self.fail(top, "the field 'user' is missing")
        is_of_libpq = has_url and engine == POSTGRESQL and not notation.is_of_jdbc
        default_host = DEFAULT_SOCKET if is_of_libpq else "localhost"
        servers = self._servers(top, data, None if has_host_field else default_host, default_port, engine)
        if named == MONGODB_SRV and (len(servers) > 1 or "port" in data):
            self.fail(top, f"{MONGODB_SRV} takes one host name and no port")
        groups: dict[str, Any] = {each: self._options(top, data.get(each, {}), each) for each in GROUPS}
        return Database(
            name,
            engine,
            servers,
            user,
            self.field(top, data, "password", _text) if "password" in data else None,
            database,
            variant=named if named in (MARIADB, MONGODB_SRV) else "",
            notation=notation,
            has_default_user=has_url and "database" in data and not user and name != FALLBACK,
            left_open=_left_open(name, engine, data) if has_url and not notation.is_of_jdbc else (),
            url_options=url_options,
            jdbc_parameters=written.parameters if written.is_of_jdbc else (),
            may_be_standby=data.get("role", "leader") != "leader",
            is_sealed=is_sealed,
            **groups,
        )

    def _beside_sealed_url(
        self, top: str, data: Mapping[str, Any], of_url: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Refuse the change if a separate key overrides the address or the TLS settings of a sealed
        (encrypted) URL.

        Such a key could send the URL's password to another server. Returns a copy of the separate fields,
        ``data``.

        An offending key with a lease is dropped from that copy, because its writes are urgent and get applied
        despite a refusal.
        """
        kept = {name: dict(value) if isinstance(value, dict) else value for name, value in data.items()}
        for path in sealed_url.overriding(of_url, data):
            key = "/".join((top, *path))
            refuse_change(
                f"key {self._view.absolute(key)} could send the password of the sealed URL beside it "
                f"elsewhere, or weaken its TLS: delete the key, or {sealed_url.CURE}",
                is_public=True,
            )
            if self._view.has_lease(key):
                del (kept[path[0]] if path[1:] else kept)[path[-1]]
        return kept

    def _with_url(self, top: str, data: Mapping[str, Any]) -> tuple[dict[str, Any], urls.Notation]:
        """The fields of the URL, with those beside it in their place. ``engine`` replaces its notation."""
        found, notation = self.field(top, data, "url", _url)
        for name, value in data.items():
            is_group = isinstance(value, dict) and isinstance(found.get(name), dict)
            found[name] = found[name] | value if is_group else value
        return found, urls.Notation() if "engine" in data else notation

    def _servers(
        self, top: str, data: Mapping[str, Any], default_host: str | None, default_port: int, engine: str
    ) -> tuple[tuple[str, int], ...]:
        """The servers of a database, which are noted for a time when its Patroni cluster has none."""
        try:
            servers = self._present_servers(top, data, default_host, default_port)
        except patroni.NoServerError as error:
            return self._last_servers(top, RenderError(f"key {self._view.absolute(top)}: {error}"))
        except ValueError as error:
            self.fail(top, str(error))
        if engine == POSTGRESQL:
            hosts, ports = zip(*servers, strict=True)
            last_known.note(top, f"{','.join(hosts)} {','.join(map(str, ports))}")
        return servers

    def _last_servers(self, top: str, error: RenderError) -> tuple[tuple[str, int], ...]:
        """The servers that a database has had last, with a warning. Raises ``error`` outside a rendering."""
        known = last_known.recall(top, error)
        if known is None and self._on_disk is not None:
            known = self._on_disk(top.rpartition("/")[2])
        hosts, _, ports = (known or "").partition(" ")
        try:
            servers = _hosts(hosts, ports, DEFAULT_SOCKET)
        except ValueError:
            servers = _NOWHERE
        effect = "its clients cannot connect" if servers == _NOWHERE else "the entry keeps its last address"
        warn(f"{error}; {effect}")
        return servers

    def _present_servers(
        self, top: str, data: Mapping[str, Any], default_host: str | None, default_port: int
    ) -> tuple[tuple[str, int], ...]:
        if ("host" if "patroni" in data else "role") in data:
            self.fail(top, "expected either host, or patroni and perhaps role")
        if "patroni" not in data:
            return _hosts(data.get("host", ""), data.get("port", default_port), default_host)
        cluster = self.field(top, data, "patroni", _CLUSTER)
        role = self.field(top, data, "role", choice(patroni.ROLES), "leader")
        servers = patroni.servers(self._view, cluster, role)
        return tuple((_host(host), port(str(data.get("port", number)))) for host, number in servers)

    def section(self, top: str) -> dict[str, dict[str, str]]:
        """The entries of ``[users]`` or ``[peers]``: each a JSON object, or one key for each setting."""
        if self.exists(top):
            self.fail(top, "expected a key below it for each entry")
        found = {}
        for name in self.children(top):
            key = f"{top}/{name}"
            found[name] = self._options(
                key, self._object(key) if self.exists(key) else self._leaves(key), name
            )
        return found

    def setting(self, key: str) -> str:
        """A setting of pgbouncer, which reads the rest of the line and trims it."""
        name, value = key.rpartition("/")[2], self.text(key, _text, "")
        if value and name in _HOST_SETTINGS:
            self.fail(key, "keys cannot set this; write it as a line in the plugin's setting extra")
        if value != value.strip():
            self.fail(key, "expected a value without white space at its ends")
        if not re.fullmatch(r"[a-z][a-z0-9_]*", name):
            self.fail(key, "expected the name of a setting of pgbouncer, such as pool_mode")
        return value

    def _object(self, top: str, plain: str | None = None) -> Mapping[str, Any]:
        self.leaf(top)
        # Any other text is more likely a JSON object with a mistake.
        is_url = re.match(r"\s*[\w+:]+://", self._view.getv(top))
        return self.fields(top, plain if is_url else None)

    def _tree(self, top: str) -> Mapping[str, Any]:
        self.known(top, (*_FIELDS, *GROUPS))
        data: dict[str, Any] = {}
        for name in self.children(top):
            key = f"{top}/{name}"
            if name in GROUPS:
                if self.exists(key):
                    self.fail(key, "expected an object of names and values, or a key below it for each")
                data[name] = self._leaves(key)
            else:
                self.leaf(key)
                data[name] = self._view.getv(key)
        return data

    def _leaves(self, top: str) -> dict[str, str]:
        return {name: self._view.getv(f"{top}/{name}") for name in self.children(top)}

    def _options(self, top: str, given: Any, group: str) -> dict[str, str]:
        if not isinstance(given, dict):
            self.fail(top, f"{group}: expected an object of names and values")
        found: dict[str, str] = {}
        for name, value in given.items():
            if not _OPTION.fullmatch(name):
                self.fail(top, f"{group}: expected the name of an option, not {shown(name)}")
            try:
                found[name] = _scalar(value)
            except ValueError as error:
                self.fail(top, f"{group}.{name}: {error}")
        return dict(sorted(found.items()))


def _left_open(name: str, engine: str, data: Mapping[str, Any]) -> tuple[str, ...]:
    """The fields that a URL lacks and that the engine's drivers may find elsewhere."""
    if "patroni" in data or engine not in (POSTGRESQL, MYSQL):
        return ()
    parts = ("port", "database") if engine == POSTGRESQL and name != FALLBACK else ("port",)
    return tuple(part for part in parts if part not in data)


def _url(value: Any) -> tuple[dict[str, Any], urls.Notation]:
    fields, notation = urls.read(_text(value.strip() if isinstance(value, str) else value))
    try:
        _hosts(fields.get("host", ""), fields.get("port", 1), DEFAULT_SOCKET)
    except ValueError:
        raise ValueError("expected valid host names and ports in the URL") from None  # and quote none
    return fields, notation


def _hosts(host: Any, ports: Any, default: str | None) -> tuple[tuple[str, int], ...]:
    """``a``, ``a,b`` with one port or as many; a socket folder; IPv6 with or without brackets.

    ``default`` stands for an empty host; None refuses one.
    """
    if not isinstance(host, str):
        raise ValueError(f"host: expected a string, not {shown(host)}")
    names = [_host(name.strip()) if name or default is None else default for name in host.split(",")]
    numbers = [port(text.strip()) for text in str(ports).split(",")]
    if len(numbers) not in (1, len(names)):
        raise ValueError(f"port: expected one port or {len(names)}, not {len(numbers)}")
    return tuple(zip(names, numbers * len(names) if len(numbers) == 1 else numbers, strict=True))


def _host(name: str) -> str:
    plain = name[1:-1] if name.startswith("[") and name.endswith("]") else name
    try:
        return str(syntax.ip_address(plain))
    except ValueError:
        known = (_SOCKET if name.startswith("/") else HOST).fullmatch(name)
    if not known or re.fullmatch(r"[0-9.]+", name):
        raise ValueError(f"host: expected a host name, an IP address or a directory, not {shown(name)}")
    return name


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError(f"expected a string, not {type(value).__name__}")
    if _CONTROL.search(value):
        raise ValueError("expected a string without control characters (is there a line feed at its end?)")
    return value


def _filled(value: Any) -> str:
    text = _text(value)
    if not text:
        raise ValueError("expected a string that is not empty")
    return text


def _number(value: Any) -> str:
    if not _NUMBER.fullmatch(str(value)):
        raise ValueError(f"expected the number of a database, not {shown(value)}")
    return str(value)


def _scalar(value: Any) -> str:
    if isinstance(value, bool | int | float):
        return json.dumps(value)
    return _text(value)
