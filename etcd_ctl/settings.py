"""The options that all commands have, with their variables `ETCDCTL_*`, and the client for them.

Names, defaults and meaning are etcdctl's (etcdctl/ctlv3/ctl.go).
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, NamedTuple, ParamSpec, TypeVar

import click

from etcd_client.client import Client
from etcd_client.connection.members import current_endpoints
from etcd_client.connection.srv import Srv
from etcd_client.connection.tls import Tls
from etcd_client.errors import EtcdError
from etcd_common import durations
from etcd_common.connection_options import endpoint_url, name_and_password, variable_of
from etcd_ctl.commandline import ARGUMENTS, CONNECTION, FEATURE, Failure
from etcd_ctl.formats import FORMATS
from etcd_ctl.protocols import Protocols
from etcd_fleet.setup import profiles

if TYPE_CHECKING:
    from etcd_client.admin.users import Users

P = ParamSpec("P")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True)
class Settings:
    """The common options, after the command line and the environment have been read."""

    endpoints: str = "127.0.0.1:2379"
    write_out: str = "simple"
    hexadecimal: bool = False
    command_timeout_s: float = 5.0
    dial_timeout_s: float = 2.0
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    server_name: str | None = None
    insecure_transport: bool = True
    insecure_skip_tls_verify: bool = False
    user: str | None = None
    password: str | None = None
    token: str | None = None
    discovery_srv: str | None = None
    discovery_srv_name: str | None = None
    insecure_discovery: bool = True
    debug: bool = False
    keepalive_time_s: float = 2.0
    keepalive_timeout_s: float = 6.0
    max_request_bytes: int = 0
    max_response_bytes: int = 0
    profile: str | None = None
    saved: profiles.Profile | None = None
    """The profile from which the password comes."""

    def listed(self) -> tuple[str, ...]:
        """The endpoints as they were written, or as DNS has them. Raises Failure."""
        if self._srv is not None:
            try:
                return tuple(self._srv.targets(self.dial_timeout_s))
            except LookupError as error:
                raise Failure(f"--discovery-srv {self.discovery_srv}: {error}") from None
        found = tuple(each.strip() for each in self.endpoints.split(",") if each.strip())
        if not found:
            raise Failure(
                "no endpoint given: expected --endpoints HOST:PORT, or ETCDCTL_ENDPOINTS", ARGUMENTS
            )
        return found

    @property
    def _srv(self) -> Srv | None:
        if not self.discovery_srv:
            return None
        return Srv(self.discovery_srv, self.discovery_srv_name or "", self.insecure_discovery)

    def url(self, endpoint: str) -> str:
        """The URL of an endpoint: without a scheme it is https if an option about TLS is given."""
        files = self.ca_file or self.cert_file or self.key_file
        secure = files or self.insecure_skip_tls_verify or not self.insecure_transport
        return endpoint_url(endpoint, uses_tls=bool(secure))

    def tls(self) -> Tls:
        """The TLS settings that the options give.

        Raises Failure if only one of certificate and key is given.
        """
        if (self.cert_file is None) != (self.key_file is None):
            raise Failure("--cert and --key are only of use together", ARGUMENTS)
        cert = (self.cert_file, self.key_file) if self.cert_file and self.key_file else None
        server_name = self.server_name or (self._srv.server_name if self._srv else None)
        return Tls(self.ca_file, cert, server_name, self.insecure_skip_tls_verify)

    @property
    def grpc_options(self) -> tuple[float, float, int, int]:
        """The fields of `grpc.connection.Options`, which most commands do not import."""
        return (
            self.keepalive_time_s,
            self.keepalive_timeout_s,
            self.max_request_bytes,
            self.max_response_bytes,
        )

    def transport(self, *, lasting: bool = False) -> Protocols:
        """What carries the requests of one client. Raises Failure if an option cannot be used."""
        if 0 < self.max_response_bytes < self.max_request_bytes:
            raise Failure(
                f"gRPC message recv limit ({self.max_response_bytes} bytes) must be greater than send limit "
                f"({self.max_request_bytes} bytes)",
                CONNECTION,
            )
        try:
            return Protocols(self.tls(), self.grpc_options, keep=lasting)
        except ValueError as error:
            raise Failure(str(error), ARGUMENTS) from None

    def client(
        self, *endpoints: str, lasting: bool = False, transport: Protocols | None = None
    ) -> AbstractContextManager[Client]:
        """A client, of the endpoints given or of all. Raises Failure if an option cannot be used.

        lasting: for many requests, over connections that stay open.
        """
        transport = transport or self.transport(lasting=lasting)
        srv = self._srv
        urls = [] if srv and not endpoints else [self.url(each) for each in endpoints or self.listed()]
        if self.debug:
            from etcd_ctl.debug import start_log

            start_log(self._variables())
        user, password = self._user()
        # --cluster names the members of the profile's own cluster, but some may be without TLS.
        if self.saved and password == self.saved.password:
            others = set(urls) - set(self.saved.endpoints)
            if not all(url.startswith("https://") for url in others):
                user, password = None, ""
        try:
            return Client(
                urls or srv or (),
                transport=transport,
                timeout_s=self.command_timeout_s,
                connect_timeout_s=self.dial_timeout_s,
                user=user,
                password=password,
                token=self.token,
            )
        except ValueError as error:
            raise Failure(str(error), ARGUMENTS) from None

    def _variables(self) -> dict[str, object]:
        """The options as variables, without secrets."""
        found: dict[str, object] = {}
        for common in COMMON:
            value = getattr(self, common.field)
            secret = common.field in ("user", "password", "token") and value is not None
            found[variable(common)] = "***" if secret else "" if value is None else value
        return found

    @contextmanager
    def users(self) -> Iterator[Users]:
        """The administration of users and roles, for as long as it is used."""
        from etcd_client.admin.users import Users

        with self.client() as client:
            yield Users(client)

    def with_password(self) -> Settings:
        """The same, after a missing password has been asked for."""
        user, password = self._user()
        return replace(self, user=user, password=password)

    def user_name(self) -> str | None:
        """The user for whom the server takes this client, as far as the options show it."""
        if self.token is not None or not (self.user or self.cert_file):
            return None
        if self.user:
            return name_and_password(self.user, self.password)[0]
        from etcd_client.certificates import fields

        with open(self.cert_file or "", "rb") as file:
            return fields.parse(fields.blocks_of(file.read())[0]).common_name or None

    def _user(self) -> tuple[str | None, str]:
        """The user's name and password, as etcdctl takes them; asked for on a terminal if it is missing."""
        if self.user is None or self.token is not None:
            return None, ""
        name, password = name_and_password(self.user, self.password)
        if password is None:
            return name, click.prompt("Password", hide_input=True, err=True)
        return name, password


class Duration(click.ParamType[float]):
    """A time in seconds: 5, 0.5, or with units as Go writes them: 5s, 500ms, 1m30s."""

    name = "DURATION"
    _syntax = durations.Syntax("h|ms|m|s|us|µs|ns|")

    def __init__(self, *, can_be_zero: bool = False) -> None:
        self._can_be_zero = can_be_zero

    def convert(self, value: object, param: click.Parameter | None, context: click.Context | None) -> float:
        seconds = self._syntax.seconds(str(value) or "0")
        if seconds is None or not (seconds or self._can_be_zero):
            self.fail(f"{value!r}: expected a time such as 5s, 500ms or 1m30s", param, context)
        return seconds


class Format(click.Choice[str]):
    """A name of FORMATS; etcdctl has an exit status of its own for another one."""

    def convert(self, value: object, param: click.Parameter | None, context: click.Context | None) -> str:
        if value not in FORMATS:
            raise Failure(f"unsupported output format {value!r}: expected {', '.join(FORMATS)}", FEATURE)
        return str(value)


class Common(NamedTuple):
    """One common option. `kind` None is text, bool a flag."""

    flags: str
    field: str
    kind: Any
    help: str


_OR_ZERO = Duration(can_be_zero=True)
_FILE = click.Path(exists=True, dir_okay=False)
# The variable is ETCDCTL_ and the long flag.
COMMON = (
    Common("--endpoints", "endpoints", None, "Servers, comma-separated. [default: 127.0.0.1:2379]"),
    Common("--profile", "profile", None, "Saved endpoints and credentials; see `profile`."),
    Common("-w --write-out", "write_out", Format(list(FORMATS)), "Form of the output. [default: simple]"),
    Common("--hex", "hexadecimal", bool, "Print keys and values as \\xNN, IDs in hexadecimal."),
    Common("--command-timeout", "command_timeout_s", Duration(), "Time limit of a request. [default: 5s]"),
    Common("--dial-timeout", "dial_timeout_s", Duration(), "Time limit of a connection. [default: 2s]"),
    Common("--cacert", "ca_file", _FILE, "CA certificates (PEM) that https servers are checked with."),
    Common("--cert", "cert_file", _FILE, "Client certificate (PEM)."),
    Common("--key", "key_file", _FILE, "Key of the client certificate (PEM)."),
    Common("--tls-server-name", "server_name", None, "Name that the servers' certificates must have."),
    Common("--insecure-transport", "insecure_transport", bool, "Endpoints without a scheme are http."),
    Common("--insecure-skip-tls-verify", "insecure_skip_tls_verify", bool, "Accept any certificate."),
    Common("--user", "user", None, "NAME[:PASSWORD]; asks for a password that is not given."),
    Common("--password", "password", None, "Password of --user, which then is the name alone."),
    Common("--auth-jwt-token", "token", None, "Token instead of --user and --password."),
    Common("-d --discovery-srv", "discovery_srv", None, "Domain with SRV records of the endpoints."),
    Common("--discovery-srv-name", "discovery_srv_name", None, "Suffix of the service in those records."),
    Common("--insecure-discovery", "insecure_discovery", bool, "Use http endpoints of SRV records, too."),
    Common("--debug", "debug", bool, "Log the options and each request on standard error."),
    Common("--keepalive-time", "keepalive_time_s", _OR_ZERO, "Silence before a ping, 10s or more; 0: none."),
    Common("--keepalive-timeout", "keepalive_timeout_s", Duration(), "Time limit of a ping. [default: 6s]"),
    Common("--max-request-bytes", "max_request_bytes", int, "Largest request that is sent; 0: any."),
    Common("--max-recv-bytes", "max_response_bytes", int, "Largest response that is accepted; 0: any."),
)


def variable(common: Common) -> str:
    """The option's name in the environment."""
    return variable_of(common.flags.split()[-1])


def common_options(*, shown: bool) -> Callable[[F], F]:
    """Adds the common options. Those of a command are read from the environment, too, but not in its help."""

    def add(command: F) -> F:
        for common in reversed(COMMON):
            *short, long = common.flags.split()
            is_flag = common.kind is bool
            declaration = f"{long}/--no-{long.removeprefix('--')}" if is_flag and not shown else long
            command = click.option(
                *short,
                declaration,
                common.field,
                # None when it is not given, so that the default of Settings applies.
                **({"is_flag": True, "default": None} if is_flag else {"type": common.kind}),
                envvar=None if shown else variable(common),
                help=common.help,
                hidden=not shown,
            )(command)
        return command

    return add


def ignored_options(command: F) -> F:
    """Accepts the common options, as etcdctl does, for a command that has no use for them."""
    for common in COMMON:
        is_flag = common.kind is bool
        command = click.option(*common.flags.split(), is_flag=is_flag, expose_value=False, hidden=True)(
            command
        )
    return command


def taken(options: dict[str, Any], *, learns_members: bool = False) -> Settings:
    """The common options, taken out of `options`, and completed by the profile. Raises Failure."""
    given = {common.field: options.pop(common.field, None) for common in COMMON}
    settings = Settings(**{name: value for name, value in given.items() if value is not None})
    name = settings.profile or profiles.current()
    if not name:
        return settings
    path = profiles.path_of(name)
    saved = profiles.load(path)
    if given["endpoints"] is None and not settings.discovery_srv:
        if learns_members and saved.follows_members:
            saved = _with_current_members(saved, path, settings.dial_timeout_s)
        settings = replace(settings, endpoints=",".join(saved.endpoints))
    return _with_profile(settings, saved)


def _with_profile(settings: Settings, saved: profiles.Profile) -> Settings:
    """Add the profile's CA and login, if all endpoints are its own and their certificates are verified."""
    trusting = replace(settings, ca_file=settings.ca_file or saved.ca_file)
    is_unverified = settings.insecure_skip_tls_verify or settings.server_name or settings.discovery_srv
    if is_unverified or not {trusting.url(url).rstrip("/") for url in settings.listed()} <= set(
        saved.endpoints
    ):
        if settings.profile:
            own = ",".join(saved.endpoints)
            raise Failure(
                f"the profile {settings.profile} is only for verified connections to {own}", ARGUMENTS
            )
        return settings
    if settings.cert_file or settings.key_file:  # It may name another user.
        return trusting
    trusting = replace(trusting, cert_file=saved.cert_file, key_file=saved.key_file)
    if settings.token or settings.user not in (None, saved.user):
        return trusting
    if settings.password is not None:
        return replace(trusting, user=saved.user)
    return replace(trusting, user=saved.user, password=saved.password, saved=saved)


def _with_current_members(saved: profiles.Profile, path: Path, limit_s: float) -> profiles.Profile:
    """Ask the cluster for its members, and save them. The command itself reports a cluster that is down."""
    anonymous = Settings(
        ",".join(saved.endpoints),
        command_timeout_s=limit_s,
        dial_timeout_s=limit_s,
        ca_file=saved.ca_file,
        cert_file=saved.cert_file,
        key_file=saved.key_file,
    )
    with suppress(EtcdError, OSError), anonymous.client() as client:
        if (endpoints := current_endpoints(client.pages())) != saved.endpoints:
            saved = replace(saved, endpoints=endpoints)
            profiles.save_endpoints(path, endpoints)
    return saved


def with_settings(function: Callable[Concatenate[Settings, P], R]) -> Callable[P, R]:
    """Gives a command its Settings as the first argument."""

    @common_options(shown=False)
    @functools.wraps(function)
    def command(**options: Any) -> R:
        settings = taken(options, learns_members=True)
        return function(settings, **options)  # type: ignore[call-arg]

    return command  # type: ignore[return-value]
