"""The table of all flags of the server.

Command line, environment, configuration file and `--help` use this table, and so does
docs/reference/configuration.md. The names are those of etcd 3.4 to 3.7 (etcd: server/embed/config.go,
server/etcdmain/help.go), so that the command line of an existing installation can be used unchanged.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Final


class Kind(Enum):
    """The type of a value, which determines how its text is parsed (flag_values.py)."""

    TEXT = "text"
    SWITCH = "true or false"
    COUNT = "a whole number, not negative"
    INTEGER = "a whole number"
    DURATION = 'a duration such as "100ms", "5s" or "1h30m"'
    URLS = "a comma-separated list of URLs"
    LIST = "a comma-separated list"


class Support(Enum):
    """How far a flag is supported.

    HONOURED: it has its documented effect.
    IGNORED: it has no effect, because it tunes something that does not exist here or needs no tuning. Setting
    it logs a warning with its help, which gives the reason. Flags that protect data or access are never
    IGNORED.
    LATER: it is not supported yet, and ignoring it would be dangerous. Only its default is accepted.
    """

    HONOURED = "honoured"
    IGNORED = "ignored"
    LATER = "not supported yet"


HONOURED, IGNORED, LATER = Support.HONOURED, Support.IGNORED, Support.LATER


@dataclass(frozen=True, slots=True)
class Flag:
    """One flag. `default`: as on the command line. `help`: one sentence, which names the unit."""

    name: str
    kind: Kind
    default: str
    help: str
    support: Support = HONOURED
    choices: tuple[str, ...] = ()

    @property
    def environment_name(self) -> str:
        """`--a-b` is ETCD_A_B."""
        return "ETCD_" + self.name.upper().replace("-", "_")


def _text(name: str, default: str, help: str, support: Support = HONOURED, *choices: str) -> Flag:
    return Flag(name, Kind.TEXT, default, help, support, choices)


def _switch(name: str, default: str, help: str, support: Support = HONOURED) -> Flag:
    return Flag(name, Kind.SWITCH, default, help, support)


def _count(name: str, default: str, help: str, support: Support = HONOURED) -> Flag:
    return Flag(name, Kind.COUNT, default, help, support)


def _duration(name: str, default: str, help: str, support: Support = HONOURED) -> Flag:
    return Flag(name, Kind.DURATION, default, help, support)


def _urls(name: str, default: str, help: str, support: Support = HONOURED) -> Flag:
    return Flag(name, Kind.URLS, default, help, support)


def _list(name: str, default: str, help: str, support: Support = HONOURED) -> Flag:
    return Flag(name, Kind.LIST, default, help, support)


GROUPS: Final[dict[str, tuple[Flag, ...]]] = {
    "General": (
        _text(
            "config-file",
            "",
            "Read all settings from this file, .toml, or YAML or JSON as etcd's; other flags and the "
            "environment are then ignored.",
        ),
        _switch("version", "false", "Print the version and exit."),
        _switch("help", "false", "Print this and exit; also -h."),
    ),
    "Member": (
        _text("name", "default", "Name of this member, for people and for --initial-cluster."),
        _text("data-dir", "", "Directory of the data; empty: ${name}.etcd in the working directory."),
        _text("wal-dir", "", "Directory of the raft log, for a disk of its own; empty: the one of the data."),
        _text(
            "data-key-file",
            "",
            "File with the key that encrypts the data, 64 hexadecimal digits; empty: no encryption.",
        ),
        _text(
            "archive-dir",
            "",
            "Existing directory for base copies and all later changes, from which any earlier state can be "
            "restored (etcd-pyutl backup); empty: none.",
        ),
        _text(
            "archive-key-file",
            "",
            "File with the key that encrypts the archive, 64 hexadecimal digits; empty: no encryption.",
        ),
        _urls(
            "listen-client-urls",
            "http://localhost:2379",
            "URLs to listen on for clients: http://IP:PORT or unix:///PATH; with TLS https and unixs.",
        ),
        _urls(
            "listen-client-http-urls",
            "",
            "URLs for clients over HTTP; --listen-client-urls then serve gRPC and the monitoring endpoints.",
        ),
        _urls("listen-peer-urls", "http://localhost:2380", "URLs to listen on for other members."),
        _count("heartbeat-interval", "100", "Time between two heartbeats of the leader, in milliseconds."),
        _count(
            "election-timeout",
            "1000",
            "Silence of the leader after which a member stands for election, in milliseconds; at least 5 "
            "heartbeats, at most 50000.",
        ),
        _count("snapshot-count", "10000", "Applied entries after which the log is cut."),
        _count(
            "snapshot-catchup-entries",
            "5000",
            "Entries kept in the log behind a cut, for members that are a little behind. Fewer are kept if "
            "they average more than 16 KiB, unless --archive-dir is set.",
        ),
        Flag(
            "quota-backend-bytes",
            Kind.INTEGER,
            "0",
            "Largest size of the stored data, in bytes; beyond it writes are refused. 0: 2147483648 (2 "
            "GiB). Negative: no limit.",
        ),
        _duration(
            "backend-batch-interval",
            "0s",
            "Longest time between two commits of the state; the log is synced at once. 0: 100ms.",
        ),
        _switch("enable-grpc-gateway", "true", "Serve the JSON gateway."),
        _switch("enable-console", "true", "Serve the web console at /console/; it needs the JSON gateway."),
        _switch("enable-v2", "true", "Serve the keys of the v2 API at /v2/keys. (etcd 3.4, 3.5: false.)"),
        _count("max-txn-ops", "128", "Largest number of operations in one transaction."),
        _count("max-request-bytes", "1572864", "Largest request taken from a client, in bytes."),
        _count(
            "max-concurrent-streams",
            "4096",
            "Largest number of calls open at once on one connection. (etcd: no limit.)",
        ),
        _duration("grpc-keepalive-min-time", "5s", "Shortest interval at which a client may send pings."),
        _duration("grpc-keepalive-interval", "2h", "Idle time after which a connection is tested by a ping."),
        _duration(
            "grpc-keepalive-timeout",
            "20s",
            "Time to wait for the answer to such a ping before the connection is closed.",
        ),
    ),
    "Clustering": (
        _urls(
            "initial-advertise-peer-urls",
            "http://localhost:2380",
            "URLs at which other members reach this one.",
        ),
        _urls(
            "advertise-client-urls",
            "http://localhost:2379",
            "URLs at which clients reach this member, as they are told by MemberList. Required when "
            "--listen-client-urls is given.",
        ),
        _text(
            "initial-cluster",
            "",
            "The first members, as name=peer-URL pairs separated by commas; empty: this member alone. "
            "Read only when the data directory is new.",
        ),
        _text(
            "initial-cluster-state",
            "new",
            "Whether a new data directory begins a cluster (new) or joins one (existing).",
            HONOURED,
            "new",
            "existing",
        ),
        _text(
            "initial-cluster-token",
            "etcd-cluster",
            "Name of the cluster; it makes the ids of clusters with the same URLs differ.",
        ),
        _switch(
            "pre-vote",
            "true",
            "Ask before standing for election, so that a member that was cut off does not disturb the "
            "others.",
        ),
        _switch(
            "strict-reconfig-check", "true", "Refuse changes of the membership that would lose the quorum."
        ),
        _switch(
            "initial-election-tick-advance",
            "true",
            "At the start, when the others are there, wait for a leader for two heartbeats rather than for a "
            "whole election time-out.",
        ),
        _count(
            "max-learners",
            "1",
            "Largest number of learners in the cluster; that of the leader counts when one is added.",
        ),
        _switch(
            "force-new-cluster",
            "false",
            "Make this member a cluster of its own, with its data: recovery from the loss of a quorum. For "
            "one start only.",
        ),
        _switch(
            "unsafe-no-fsync",
            "false",
            "Do not sync the log before a response: a power failure then loses changes. For tests only.",
        ),
        _text(
            "auto-compaction-mode",
            "periodic",
            "What --auto-compaction-retention counts: time (periodic) or revisions (revision).",
            HONOURED,
            "periodic",
            "revision",
        ),
        _text(
            "auto-compaction-retention",
            "0",
            'History to keep: a duration such as "30m", or a bare number of hours, in mode periodic; a '
            "number of revisions in mode revision. 0: keep everything.",
        ),
        _switch(
            "compact-near-quota",
            "false",
            "At 90 % of the quota, delete the oldest history whatever the retention, so that writes go on.",
        ),
    ),
    "Discovery": (
        _text(
            "discovery-srv",
            "",
            "DNS domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the first "
            "members, instead of --initial-cluster.",
        ),
        _text("discovery-srv-name", "", "Suffix for the services in these names: _etcd-server-NAME._tcp."),
        _text("discovery", "", "URL of a token of v2 discovery, instead of --initial-cluster."),
        _text("discovery-proxy", "", "HTTP proxy on the way to that URL."),
        _text("discovery-token", "", "Token of v3 discovery, instead of --initial-cluster."),
        _list("discovery-endpoints", "", "Client URLs of the cluster that has this token."),
        _text(
            "discovery-fallback",
            "exit",
            "What to do if the token is full: exit, or forward the ports for clients to the members.",
            HONOURED,
            "exit",
            "proxy",
        ),
        _duration("discovery-dial-timeout", "2s", "Time limit of connecting to the discovery service."),
        _duration("discovery-request-timeout", "5s", "Time limit of a request to the discovery service."),
        _duration("discovery-keepalive-time", "2s", "Silence of the service that is normal during the wait."),
        _duration("discovery-keepalive-timeout", "6s", "Further silence after which it is asked again."),
        _switch("discovery-insecure-transport", "true", "false: an endpoint without a scheme has TLS."),
        _switch("discovery-insecure-skip-tls-verify", "false", "Accept any certificate of the service."),
        _text("discovery-cacert", "", "CAs of the service's certificate; empty: the system's."),
        _text("discovery-cert", "", "Client certificate for the discovery service."),
        _text("discovery-key", "", "Key of this certificate."),
        _text("discovery-user", "", "User of the discovery service, NAME or NAME:PASSWORD."),
        _text("discovery-password", "", "Password of this user."),
    ),
    "Comparison of the members": (
        _switch(
            "initial-corrupt-check",
            "false",
            "Compare the data with those of the other members before serving; a difference ends the start.",
        ),
        _duration(
            "corrupt-check-time",
            "0s",
            "Interval at which the leader compares the data of all members; 0s: never.",
        ),
        _switch(
            "compact-hash-check-enabled",
            "false",
            "Compare the data of all members after compactions.",
        ),
        _duration(
            "compact-hash-check-time",
            "1m",
            "Interval at which the leader looks for a compaction whose data have not been compared.",
        ),
    ),
    "Watch": (
        _duration(
            "watch-progress-notify-interval",
            "10m",
            "Interval of the progress notices that watches may ask for; at least 100ms.",
        ),
    ),
    "Monitoring": (
        _urls(
            "listen-metrics-urls",
            "",
            "Further URLs that serve /metrics and the health endpoints, and nothing else.",
        ),
        _text(
            "metrics",
            "basic",
            "Detail of the metrics; extensive adds the durations of each RPC.",
            HONOURED,
            "basic",
            "extensive",
        ),
        _duration(
            "warning-apply-duration",
            "100ms",
            "Time to apply a request, or to read for it, after which a warning is logged.",
        ),
        _duration(
            "warning-unary-request-duration",
            "300ms",
            "Time to answer a call after which a warning is logged.",
        ),
    ),
    "Users": (
        _text(
            "auth-token",
            "simple",
            "Tokens of logged-in users: simple, or jwt with options, for example "
            "jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m.",
        ),
        _count("auth-token-ttl", "300", "Time after which an unused simple token expires, in seconds."),
        _count(
            "bcrypt-cost",
            "10",
            "Cost of hashing a password, from 4 to 31; each step doubles the time. Unless it is set, the "
            "long random passwords of invited users get the cost 4.",
        ),
    ),
    "Security": (
        _text("cert-file", "", "Certificate for clients, with its chain, in PEM."),
        _text("key-file", "", "Key of --cert-file."),
        _switch(
            "client-cert-auth",
            "false",
            "Require a certificate of clients; also if --trusted-ca-file is given.",
        ),
        _text("trusted-ca-file", "", "CAs of clients' certificates, in PEM; empty: the system's."),
        _text("client-crl-file", "", "Revoked certificates of clients: lists in DER or PEM."),
        _list(
            "client-cert-allowed-hostname",
            "",
            "Host names or addresses of which a client's certificate must have one.",
        ),
        _text(
            "client-cert-file", "", "Certificate for connections to itself; checked, but never needed here."
        ),
        _text("client-key-file", "", "Key of --client-cert-file."),
        _switch(
            "auto-tls", "false", "Generate a certificate for clients at the first start, if none is given."
        ),
        _text("peer-cert-file", "", "Certificate for other members, with its chain, in PEM."),
        _text("peer-key-file", "", "Key of --peer-cert-file."),
        _switch(
            "peer-client-cert-auth",
            "false",
            "Require a certificate of other members; also if --peer-trusted-ca-file is given.",
        ),
        _text(
            "peer-trusted-ca-file",
            "",
            "CAs of members' certificates, in PEM; empty: the system's.",
        ),
        _text("peer-crl-file", "", "Revoked certificates of members: lists in DER or PEM."),
        _list("peer-cert-allowed-cn", "", "Common names of which a member's certificate must have one."),
        _list(
            "peer-cert-allowed-hostname",
            "",
            "Host names or addresses of which a member's certificate must have one.",
        ),
        _switch(
            "peer-skip-client-san-verification",
            "false",
            "Accept a member's certificate from addresses that are not in it.",
        ),
        _text(
            "peer-client-cert-file",
            "",
            "Certificate for connections to other members; empty: --peer-cert-file.",
        ),
        _text("peer-client-key-file", "", "Key of --peer-client-cert-file."),
        _switch(
            "peer-auto-tls",
            "false",
            "Generate a certificate for other members at the first start, if none is given; members are then "
            "not identified.",
        ),
        _count("self-signed-cert-validity", "1", "Validity of generated certificates, in years."),
        _text("tls-min-version", "TLS1.2", "Lowest version of TLS: TLS1.2 or TLS1.3."),
        _text("tls-max-version", "", "Highest version of TLS; empty: TLS1.3."),
        _list("cipher-suites", "", "Cipher suites of TLS 1.2; empty: all that are supported."),
        _list("host-whitelist", "*", "Host names that HTTP requests without TLS may be for; *: all."),
        _list("cors", "", "Origins from which browsers may send requests; empty: none, *: all. (etcd: all.)"),
    ),
    "Logging": (
        _text(
            "log-level",
            "info",
            "Least severe messages that are written.",
            HONOURED,
            "debug",
            "info",
            "warn",
            "error",
            "panic",
            "fatal",
        ),
        _switch("debug", "false", "The same as --log-level=debug, which is preferred."),
        _text("log-format", "json", "Form of a message.", HONOURED, "json", "console"),
        _list(
            "log-outputs",
            "default",
            "Where messages go: default (standard error), stdout, stderr, or paths of files.",
        ),
        _switch("enable-log-rotation", "false", "Replace the log file when it is full."),
        _text(
            "log-rotation-config-json",
            '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}',
            "When a file is full, in MiB, and which old ones are kept: age in days, and number; 0: all.",
        ),
        _text("logger", "zap", "Must be zap: the form of etcd's own messages.", HONOURED, "zap"),
    ),
    "Audit": (
        _text(
            "audit-log",
            "",
            "File for the audit log, one JSON line for each request, or journal for that of systemd; empty: "
            "refused logins and permissions go to the server's log. etcd-py setup and join set a file.",
        ),
        _text(
            "audit-level",
            "changes",
            "Requests in the audit log, besides refused logins and permissions: none, changes, or all.",
            HONOURED,
            "none",
            "changes",
            "all",
        ),
    ),
    "Not supported by this version yet": (_text("proxy", "off", "Be a v2 proxy.", LATER),),
    "Accepted without effect": (
        _count("max-snapshots", "5", "Number of snapshot files to keep; there are none.", IGNORED),
        _count("max-wals", "5", "Number of log files to keep; there is one.", IGNORED),
        _switch(
            "memory-mlock", "false", "Keep the data in memory; the system decides what stays there.", IGNORED
        ),
        _text("backend-bbolt-freelist-type", "map", "A detail of bbolt, which is not used.", IGNORED),
        Flag(
            "backend-batch-limit",
            Kind.INTEGER,
            "0",
            "Largest number of operations between two commits of the state; only the time counts.",
            IGNORED,
        ),
        Flag(
            "bootstrap-defrag-threshold-megabytes",
            Kind.COUNT,
            "0",
            "Defragment at the start; free space is returned all the time.",
            IGNORED,
        ),
        _duration(
            "raft-read-timeout",
            "5s",
            "Time limit of reads from other members; a link that is silent for 5s is always closed.",
            IGNORED,
        ),
        _duration(
            "raft-write-timeout", "5s", "Time limit of writes to other members; as for reads.", IGNORED
        ),
        _switch(
            "socket-reuse-port",
            "false",
            "Share the port with other processes; a port has one server here.",
            IGNORED,
        ),
        _switch(
            "socket-reuse-address",
            "false",
            "Listen on an address that was in use a moment ago; always so here.",
            IGNORED,
        ),
        _count(
            "compaction-batch-limit",
            "1000",
            "Revisions removed in one step of a compaction; the steps are short enough for other requests.",
            IGNORED,
        ),
        _duration(
            "compaction-sleep-interval",
            "10ms",
            "Pause between two steps of a compaction; other requests are handled between them.",
            IGNORED,
        ),
        _duration(
            "downgrade-check-time", "5s", "Interval of checks during a downgrade; made all the time.", IGNORED
        ),
        _switch("enable-pprof", "false", "Serve profiles of the Go runtime, which is not used.", IGNORED),
        _text(
            "feature-gates",
            "",
            "Features of etcd, as name=true pairs separated by commas; only InitialCorruptCheck and "
            "CompactHashCheck have an effect here.",
            IGNORED,
        ),
        _switch(
            "experimental-enable-lease-checkpoint",
            "false",
            "Tell members the remaining time of leases; a new leader gives each lease its full time.",
            IGNORED,
        ),
        _switch(
            "experimental-enable-lease-checkpoint-persist",
            "false",
            "Store the remaining time of leases; a new leader gives each lease its full time.",
            IGNORED,
        ),
        _text(
            "experimental-enable-v2v3",
            "",
            "Prefix of the keys of v3 that the v2 API shows; it always has keys of its own.",
            IGNORED,
        ),
        _text(
            "v2-deprecation",
            "write-only",
            "Stage of the end of the v2 API; it depends only on --enable-v2.",
            IGNORED,
            "not-yet",
            "write-only",
            "write-only-skip-check",
            "write-only-drop-data",
            "gone",
        ),
        *(
            Flag(name, kind, default, f"{what}; traces are not supported.", IGNORED)
            for name, kind, default, what in (
                ("enable-distributed-tracing", Kind.SWITCH, "false", "Send traces by OpenTelemetry"),
                ("distributed-tracing-address", Kind.TEXT, "localhost:4317", "Receiver of the traces"),
                ("distributed-tracing-service-name", Kind.TEXT, "etcd", "Name of the service in the traces"),
                ("distributed-tracing-instance-id", Kind.TEXT, "", "Name of this member in the traces"),
                ("distributed-tracing-sampling-rate", Kind.COUNT, "0", "Traces to send, per million"),
            )
        ),
        _switch(
            "experimental-txn-mode-write-with-shared-buffer",
            "true",
            "A detail of etcd's storage, which is not used.",
            IGNORED,
        ),
        _switch(
            "experimental-stop-grpc-service-on-defrag",
            "false",
            "Refuse calls during a defragmentation; it does not block them here.",
            IGNORED,
        ),
        _text("log-package-levels", "", "Levels for parts of etcd; use --log-level.", IGNORED),
        *(
            _count(name, default, f"v2 proxy: {what}, in milliseconds; there is no such proxy.", IGNORED)
            for name, default, what in (
                ("proxy-failure-wait", "5000", "pause after a failure"),
                ("proxy-refresh-interval", "30000", "refresh"),
                ("proxy-dial-timeout", "1000", "time limit of connecting"),
                ("proxy-write-timeout", "5000", "time limit of a write"),
                ("proxy-read-timeout", "0", "time limit of a read"),
            )
        ),
        *(
            _text(name, "", "Of etcd before 3.0, without effect there, too.", IGNORED)
            for name in (
                "cluster-active-size",
                "cluster-remove-delay",
                "cluster-sync-interval",
                "config",
                "force",
                "max-result-buffer",
                "max-retry-attempts",
                "peer-heartbeat-interval",
                "peer-election-timeout",
                "retry-interval",
                "snapshot",
                "v",
                "vv",
            )
        ),
    ),
}

_UNLISTED = (_switch("cheap-invited-logins", "true", "Hash the passwords of invited users with the cost 4."),)
"""Flags that no help shows. The settings of members that were set up with 0.7.0 have them."""

FLAGS: Final[dict[str, Flag]] = {flag.name: flag for flags in (*GROUPS.values(), _UNLISTED) for flag in flags}

FORMER_NAMES: Final[dict[str, str]] = {
    "log-output": "log-outputs",
    "experimental-snapshot-catch-up-entries": "snapshot-catchup-entries",
    **{
        f"experimental-{name}": name
        for name in (
            "backend-bbolt-freelist-type",
            "bootstrap-defrag-threshold-megabytes",
            "compact-hash-check-enabled",
            "compact-hash-check-time",
            "compaction-batch-limit",
            "compaction-sleep-interval",
            "corrupt-check-time",
            "distributed-tracing-address",
            "distributed-tracing-instance-id",
            "distributed-tracing-sampling-rate",
            "distributed-tracing-service-name",
            "downgrade-check-time",
            "enable-distributed-tracing",
            "initial-corrupt-check",
            "memory-mlock",
            "peer-skip-client-san-verification",
            "snapshot-catchup-entries",
            "warning-apply-duration",
            "warning-unary-request-duration",
            "watch-progress-notify-interval",
        )
    },
}
"""Names that a flag had in an earlier etcd, and its name today; both are accepted."""

FEATURE_GATES: Final[dict[str, Support]] = {
    "AllAlpha": IGNORED,
    "AllBeta": IGNORED,
    "CompactHashCheck": HONOURED,
    "FastLeaseKeepAlive": IGNORED,
    "InitialCorruptCheck": HONOURED,
    "LeaseCheckpoint": IGNORED,
    "LeaseCheckpointPersist": IGNORED,
    "PriorityRequest": IGNORED,
    "SetMemberLocalAddr": IGNORED,
    "StopGRPCServiceOnDefrag": IGNORED,
    "TxnModeWriteWithSharedBuffer": IGNORED,
}
"""etcd: server/features/etcd_features.go."""

SWITCHES_OF_GATES: Final[dict[str, str]] = {
    "CompactHashCheck": "compact-hash-check-enabled",
    "InitialCorruptCheck": "initial-corrupt-check",
}
"""A gate that is honoured -> the flag that it switches on."""

BETA_FEATURES: Final = frozenset({"FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"})
"""The others are in stage alpha."""


def find(name: str) -> Flag | None:
    """The flag of this name, today's or a former one."""
    return FLAGS.get(FORMER_NAMES.get(name, name))


def nearest(name: str, known: Iterable[str] = ()) -> str | None:
    """What a user who wrote `name` may have meant: of `known`, or else of all flags that have an effect."""
    import difflib

    effective = known or [flag.name for flag in FLAGS.values() if flag.support is not IGNORED]
    return next(iter(difflib.get_close_matches(name, effective, 1)), None)
