"""The flags of the proxies, and the parser of their command lines.

The names and defaults are those of etcd 3.7 (server/etcdmain/gateway.go, grpc_proxy.go). As there, a proxy
reads no flag from the environment or from a file. docs/reference/server.md is made from these tables.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from etcd_server.config import flag_values
from etcd_server.config.flags import IGNORED, LATER, Flag, Kind
from etcd_server.config.settings import ConfigError, UsageError

LONGEST_DURATION_S = 500 * 3600
"""The time limits of sockets are milliseconds in 31 bits."""

Values = Mapping[str, Any]
"""The value of each flag of a command, by its name."""


class Command(NamedTuple):
    """A proxy's command: what it does, and its flags."""

    summary: str
    flags: tuple[Flag, ...]


TEXT, SWITCH, COUNT, DURATION, LIST = Kind.TEXT, Kind.SWITCH, Kind.COUNT, Kind.DURATION, Kind.LIST

_OF_BOTH = (
    Flag("listen-addr", TEXT, "127.0.0.1:23790", "HOST:PORT on which to accept clients."),
    Flag("endpoints", LIST, "127.0.0.1:2379", "The members, as HOST:PORT or URL, with commas."),
    Flag("discovery-srv", TEXT, "", "Domain whose SRV records name the members, instead of --endpoints."),
    Flag("discovery-srv-name", TEXT, "", "Suffix of the service in the SRV records."),
    Flag(
        "insecure-discovery",
        SWITCH,
        "false",
        "Also use the SRV records for http, and do not require certificates for the domain itself.",
    ),
)

_OF_GRPC_PROXY = (
    Flag(
        "endpoints-auto-sync-interval",
        DURATION,
        "0s",
        "How often to take the endpoints from the member list; 0: never.",
    ),
    Flag("metrics-addr", TEXT, "", "A further URL with only the monitoring endpoints."),
    Flag("namespace", TEXT, "", "Prefix that is added to all keys of clients."),
    Flag(
        "advertise-client-url",
        TEXT,
        "127.0.0.1:23790",
        "Address of the proxy in the member list; empty: list the real members.",
    ),
    Flag("resolver-prefix", TEXT, "", "Prefix of the keys under which proxies register and list each other."),
    Flag("resolver-ttl", COUNT, "0", "Time to live of the registration, in seconds."),
    Flag("max-send-bytes", COUNT, "1572864", "Largest request to a member, in bytes."),
    Flag("max-recv-bytes", COUNT, "2147483647", "Largest response of a member, in bytes."),
    Flag("max-concurrent-streams", COUNT, "4096", "Most open calls on one connection of a client."),
    Flag("grpc-keepalive-min-time", DURATION, "5s", "Least time between two pings of a client."),
    Flag("grpc-keepalive-interval", DURATION, "2h0m0s", "Silence after which a client is pinged; 0: never."),
    Flag("grpc-keepalive-timeout", DURATION, "20s", "Time for a client to answer a ping."),
    Flag(
        "dial-keepalive-time",
        DURATION,
        "0s",
        "Silence after which a member is pinged, at least 10s; 0: never.",
    ),
    Flag("dial-keepalive-timeout", DURATION, "20s", "Time for a member to answer a ping or to accept data."),
    Flag("permit-without-stream", SWITCH, "false", "Also ping a member that has no open call."),
    Flag("cacert", TEXT, "", "CAs of the members' certificates; empty: those of the host."),
    Flag("cert", TEXT, "", "Certificate that the proxy shows to members; it must have no common name."),
    Flag("key", TEXT, "", "Key of --cert."),
    Flag("insecure-skip-tls-verify", SWITCH, "false", "Accept any certificate of a member; for tests only."),
    Flag("cert-file", TEXT, "", "Certificate that the proxy shows to clients, which then need TLS."),
    Flag("key-file", TEXT, "", "Key of --cert-file."),
    Flag("trusted-ca-file", TEXT, "", "CAs of which each client needs a certificate."),
    Flag("client-crl-file", TEXT, "", "Revoked certificates of clients."),
    Flag("listen-cipher-suites", LIST, "", "Cipher suites for clients with TLS 1.2; empty: all."),
    Flag("tls-min-version", TEXT, "TLS1.2", "Lowest version of TLS for clients: TLS1.2 or TLS1.3."),
    Flag("tls-max-version", TEXT, "", "Highest version of TLS for clients; empty: the latest."),
    Flag("auto-tls", SWITCH, "false", "Generate the certificate for clients."),
    Flag("self-signed-cert-validity", COUNT, "1", "Validity of a generated certificate, in years."),
    Flag("data-dir", TEXT, "default.proxy", "Directory of a generated certificate."),
    Flag(
        "experimental-serializable-ordering",
        SWITCH,
        "false",
        "Revisions never go back: reads that miss the cache become linearizable.",
    ),
    Flag("experimental-enable-grpc-logging", SWITCH, "false", "Log each call, without its contents."),
    Flag("debug", SWITCH, "false", "Log each call, and messages of the level debug."),
    Flag("enable-pprof", SWITCH, "false", "No effect: pprof is the profiler of Go.", IGNORED),
    Flag(
        "experimental-leasing-prefix",
        TEXT,
        "",
        "Refused: writes that ignore the leases of other proxies would make their reads stale.",
        LATER,
    ),
)

COMMANDS: Final[dict[str, Command]] = {
    "gateway": Command(
        "Pass TCP connections to the members that are reachable.",
        (
            *_OF_BOTH,
            Flag("trusted-ca-file", TEXT, "", "CAs that must have certified the members from DNS."),
            Flag(
                "retry-delay", DURATION, "1m0s", "Time after which a member that has failed is tried again."
            ),
        ),
    ),
    "grpc-proxy": Command(
        "Serve the v3 API, in gRPC and JSON, with coalesced watches and leases and a cache.",
        (*_OF_BOTH, *_OF_GRPC_PROXY),
    ),
}


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{self.prog.removeprefix('etcd-py ')}: {message}")


def parse(name: str, arguments: Sequence[str]) -> tuple[Values, list[Flag]]:
    """The values for the command `name`, and the given flags that have no effect.

    arguments: those after the name. Prints the help and exits for --help. Raises UsageError, ConfigError.
    """
    command = COMMANDS[name]
    parser = _Parser(
        f"etcd-py {name}",
        "%(prog)s start [flags]",
        command.summary,
        "A boolean takes its value as --name=false. More: docs/how-to/proxies.md",
        allow_abbrev=False,
    )
    parser.add_argument("action", choices=["start"], metavar="start", help="Run until SIGTERM or SIGINT.")
    for flag in command.flags:
        default = f" Default: {flag.default}" if flag.default not in ("", "false") else ""
        how: dict[str, Any] = {"nargs": "?", "const": "true"} if flag.kind is SWITCH else {}
        parser.add_argument(
            f"--{flag.name}",
            action="append",
            dest=flag.name,
            metavar=flag.kind.name,
            help=flag.help + default,
            **how,
        )
    given = vars(parser.parse_args(arguments))
    values = {flag.name: _value(flag, given[flag.name]) for flag in command.flags}
    changed = [flag for flag in command.flags if values[flag.name] != flag_values.default(flag)]
    for flag in changed:
        if flag.support is LATER:
            raise ConfigError(f"--{flag.name}: {flag.help}")
    return values, [flag for flag in changed if flag.support is IGNORED]


def _value(flag: Flag, texts: list[str] | None) -> flag_values.Value:
    """Parse the value of a flag.

    A repeated list is joined; of another repeated flag the last value counts.
    """
    if texts is None:
        return flag_values.default(flag)
    text = ",".join(texts) if flag.kind is LIST else texts[-1]
    try:
        value = flag_values.read(flag, text)
        if isinstance(value, float) and not 0 <= value <= LONGEST_DURATION_S:
            raise ValueError("expected 0 to 500h")
    except ValueError as error:
        raise ConfigError(f'invalid value "{text}" for --{flag.name}: {error}') from None
    return value
