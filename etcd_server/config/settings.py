"""The settings of a member: reads command line, environment or file, and checks them.

A flag takes precedence over the environment; a configuration file replaces both (etcd:
server/etcdmain/config.go). The checks and their texts are etcd's (server/embed/config.go). This module writes
nothing and opens no port. A `Config` has passed all checks that are possible without the disk.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from etcd_server.config import auth_token, discovery, flag_values, log_rotation, tls
from etcd_server.config.config_file import ConfigFileError, is_in_curly_quotes, read_config_file
from etcd_server.config.flag_values import Value
from etcd_server.config.flags import (
    FEATURE_GATES,
    FLAGS,
    FORMER_NAMES,
    SWITCHES_OF_GATES,
    Flag,
    Kind,
    Support,
    find,
    nearest,
)

LONGEST_ELECTION_TIMEOUT_MS = 50_000
LARGEST_ADVISED_QUOTA_BYTES = 8 * 1024**3
LARGEST_ADVISED_REQUEST_BYTES = 10 * 1024**2

_NOT_SETTINGS = frozenset({"config-file", "version", "help"})
_ROTATION = frozenset({"enable-log-rotation", "log-rotation-config-json"})
_GROUPED = frozenset({*tls.GROUPED_FLAGS, *discovery.FLAG_OF_FIELD.values(), *_ROTATION})
_WITHOUT_FIELD = frozenset({*_NOT_SETTINGS, *_GROUPED, "logger", "debug"})
_NO_FLAGS_OF_OURS = frozenset({"ETCD_UNSUPPORTED_ARCH", "ETCD_PY_DNS_SERVER"})


COMMANDS = ("verify", "version")
"""The commands of `etcd-py`; without one it runs a member."""


class ConfigError(Exception):
    """The settings are invalid; the text is one line with the flag, URL or file, and what was expected."""

    exit_status = 1


class UsageError(ConfigError):
    """The command line is invalid."""

    exit_status = 2


@dataclass(frozen=True, slots=True)
class Config:
    """The checked settings. Lists of URLs are sorted."""

    name: str
    data_dir: str
    wal_dir: str
    """ "": the raft log is in `data_dir`. """
    data_key_file: str
    """ "": the data are not encrypted. """
    archive_dir: str
    """ "": no archive. """
    archive_key_file: str
    """ "": the archive is not encrypted. """
    listen_client_urls: tuple[str, ...]
    listen_client_http_urls: tuple[str, ...]
    listen_peer_urls: tuple[str, ...]
    listen_metrics_urls: tuple[str, ...]
    advertise_client_urls: tuple[str, ...]
    initial_advertise_peer_urls: tuple[str, ...]
    initial_cluster: str
    """name=URL pairs; empty only with `discovery` or `discovery_srv`."""
    discovery: discovery.Discovery
    discovery_srv: str
    discovery_srv_name: str
    initial_cluster_state: str
    """ "new" or "existing". """
    initial_cluster_token: str
    heartbeat_interval_ms: int
    election_timeout_ms: int
    pre_vote: bool
    strict_reconfig_check: bool
    initial_election_tick_advance: bool
    max_learners: int
    force_new_cluster: bool
    unsafe_no_fsync: bool
    backend_batch_interval_s: float
    """0: the default of 0.1 s."""
    enable_grpc_gateway: bool
    enable_console: bool
    enable_v2: bool
    snapshot_count: int
    snapshot_catchup_entries: int
    quota_backend_bytes: int
    """0: etcd's default of 2 GiB. Negative: no limit."""
    max_txn_ops: int
    max_request_bytes: int
    max_concurrent_streams: int
    grpc_keepalive_min_time_s: float
    grpc_keepalive_interval_s: float
    grpc_keepalive_timeout_s: float
    compact_near_quota: bool
    auto_compaction_mode: str
    """ "periodic" or "revision". """
    auto_compaction_retention: float
    """Seconds in mode "periodic", revisions in mode "revision"; 0: keep everything."""
    initial_corrupt_check: bool
    corrupt_check_interval_s: float
    """0: never."""
    compact_hash_check_enabled: bool
    compact_hash_check_interval_s: float
    watch_progress_notify_interval_s: float
    auth_token: str
    auth_token_ttl: int
    """Seconds."""
    bcrypt_cost: int
    cheap_invited_logins: bool
    client_tls: tls.TlsFiles
    peer_tls: tls.TlsFiles
    tls_protocols: tls.TlsProtocols
    self_signed_cert_validity: int
    """Years."""
    host_whitelist: tuple[str, ...]
    cors: tuple[str, ...]
    log_level: str
    log_format: str
    log_outputs: tuple[str, ...]
    log_rotation: log_rotation.LogRotation | None
    """None: log files are not rotated."""
    metrics: str
    """ "basic" or "extensive". """
    warning_apply_duration_s: float
    warning_unary_request_duration_s: float
    audit_log: str
    """ "journal", the path of a file, or "". """
    audit_level: str
    """ "none", "changes" or "all". """
    has_initial_cluster: bool = field(default=False, compare=False)
    """Whether --initial-cluster was given."""

    @property
    def own_peer_urls(self) -> tuple[str, ...]:
        """The URLs from whose hosts requests to other members should come, the preferred ones first."""
        return (*self.initial_advertise_peer_urls, *self.listen_peer_urls)


@dataclass(frozen=True, slots=True)
class Notice:
    """A message to be logged once the log is open."""

    level: str
    """ "info" or "warn". """
    message: str
    fields: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Loaded:
    """The settings, and messages about their sources."""

    config: Config
    notices: tuple[Notice, ...]


@dataclass(frozen=True, slots=True)
class CommandLine:
    """The given flags: {current name: (as written, text)}. If a flag is repeated, the last one counts."""

    given: Mapping[str, tuple[str, str]]

    def is_set(self, name: str) -> bool:
        """Whether a switch is on. Raises ConfigError when its value is neither true nor false."""
        source, text = self.given.get(name, ("", "false"))
        return bool(_read(FLAGS[name], source, text))


def parse_command_line(arguments: Sequence[str], words: list[str] | None = None) -> CommandLine:
    """Parse flags by Go's rules: one dash or two, `-flag=value` or `-flag value`; a boolean alone means true.

    words: receives the command and its arguments; flags may precede and follow them. Without it, or without a
    command, any argument that is not a flag is an error. Raises UsageError.
    """
    given: dict[str, tuple[str, str]] = {}
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        stripped = argument[2:] if argument.startswith("--") else argument[1:]
        if words is not None and (words or argument in COMMANDS) and not argument.startswith("-"):
            words.append(argument)
            continue
        if not argument.startswith("-") or argument in ("-", "--"):
            raise UsageError(f'"{argument}" is not a valid flag')
        name, separator, text = stripped.partition("=")
        name = "help" if name == "h" else name
        flag = find(name)
        if flag is None:
            near = nearest(name)
            hint = f" (did you mean --{near}?)" if near else ""
            raise UsageError(f"flag provided but not defined: {argument.partition('=')[0]}{hint}")
        if not separator:
            if flag.kind is Kind.SWITCH:
                text = "true"
            elif rest:
                text = rest.pop(0)
            else:
                raise UsageError(f"flag needs an argument: {argument}: {flag.kind.value}")
        given[flag.name] = (f"--{name}", text)
    return CommandLine(given)


def load(command_line: CommandLine, environment: Mapping[str, str]) -> Loaded:
    """The settings, checked. Raises ConfigError."""
    notices: list[Notice] = []
    path = command_line.given.get("config-file", ("", ""))[1] or environment.get("ETCD_CONFIG_FILE", "")
    if path:
        try:
            found = read_config_file(path, lambda doubt: notices.append(Notice("warn", doubt)))
            given = {name: (f"{key} in {path}", text) for name, (key, text) in found.items()}
        except ConfigFileError as error:
            raise ConfigError(str(error)) from error
        notices.append(_file_notice(path, command_line, environment))
    else:
        given = _from_environment(command_line, environment, notices)
        given.update(command_line.given)
    values = {name: flag_values.default(flag) for name, flag in FLAGS.items()}
    for name, (source, text) in given.items():
        if name not in _NOT_SETTINGS and text != "":
            values[name] = _read(FLAGS[name], source, text)
    for name, (source, text) in given.items():
        if name not in _NOT_SETTINGS and text != "":
            _check_support(FLAGS[name], source, text, values[name], notices)
    for gate, name in SWITCHES_OF_GATES.items():
        if _is_gate_on(str(values["feature-gates"]), gate):
            values[name] = True
    return Loaded(_build(values, given, from_file=bool(path), notices=notices), tuple(notices))


# --- sources ------------------------------------------------------------------------------------------


def _from_environment(
    command_line: CommandLine, environment: Mapping[str, str], notices: list[Notice]
) -> dict[str, tuple[str, str]]:
    names = {flag.environment_name: flag for flag in FLAGS.values()}
    names |= {"ETCD_" + old.upper().replace("-", "_"): FLAGS[name] for old, name in FORMER_NAMES.items()}
    given: dict[str, tuple[str, str]] = {}
    for variable in sorted(environment):
        text = environment[variable]
        flag = names.get(variable)
        if not variable.startswith("ETCD_") or variable in _NO_FLAGS_OF_OURS or not text:
            continue
        if flag is None or flag.name in _NOT_SETTINGS:
            notices.append(
                Notice("warn", "unrecognized environment variable", {"environment-variable": variable})
            )
        elif flag.name in command_line.given:
            shadowed = "environment variable is shadowed by the command-line flag"
            notices.append(Notice("warn", shadowed, {"environment-variable": variable}))
        else:
            given[flag.name] = (variable, text)
            used = {"variable-name": variable, "variable-value": _shown(flag, text)}
            notices.append(Notice("info", "recognized and used environment variable", used))
            if is_in_curly_quotes(text):
                curly = 'the curly quotes are a part of the value; expected straight quotes, "like these"'
                notices.append(Notice("warn", curly, {"environment-variable": variable}))
    return given


def _file_notice(path: str, command_line: CommandLine, environment: Mapping[str, str]) -> Notice:
    ignored = [source for name, (source, _) in command_line.given.items() if name not in _NOT_SETTINGS]
    ignored += sorted(
        variable
        for variable in environment
        if variable.startswith("ETCD_") and variable != "ETCD_CONFIG_FILE" and environment[variable]
    )
    text = (
        "loaded server configuration, other configuration command line flags and environment variables will "
        "be ignored if provided"
    )
    fields: dict[str, object] = {"path": path}
    if ignored:
        fields["ignored"] = ignored
    return Notice("warn" if ignored else "info", text, fields)


def _read(flag: Flag, source: str, text: str) -> Value:
    try:
        return flag_values.read(flag, text)
    except ValueError as error:
        raise ConfigError(f'invalid value "{text}" for {source}: {error}') from None


def _check_support(flag: Flag, source: str, text: str, value: Value, notices: list[Notice]) -> None:
    if flag.name == "feature-gates" and not _check_feature_gates(source, text):
        return
    if flag.support is Support.HONOURED or value == flag_values.default(flag):
        return
    if flag.support is Support.LATER:
        remedy = f'leave it at its default "{flag.default}"' if flag.default else "leave it out"
        raise ConfigError(f'{source} "{text}" is not supported by this version yet; {remedy}')
    fields = {"setting": source, "value": _shown(flag, text), "reason": flag.help}
    notices.append(Notice("warn", "setting has no effect here", fields))


def _shown(flag: Flag, text: str) -> str:
    """A value as it may appear in the log."""
    return "***" if flag.name.endswith(("password", "discovery-user", "discovery-proxy")) else text


def _is_gate_on(text: str, gate: str) -> bool:
    """Whether a valid value of --feature-gates switches a gate on, by itself or with all gates of its stage;
    the last mention counts."""
    states = dict(pair.split("=", 1) for pair in flag_values.strings(text))
    return flag_values.switch(states.get(gate, states.get("AllAlpha", "false")))


def _check_feature_gates(source: str, text: str) -> bool:
    """Returns whether a gate is named that has no effect here. Raises ConfigError."""
    has_idle_gate = False
    for pair in flag_values.strings(text):
        gate, _, state = pair.partition("=")
        if gate not in FEATURE_GATES:
            known = ", ".join(sorted(FEATURE_GATES))
            raise ConfigError(f'invalid value "{text}" for {source}: unknown gate {gate}; there are {known}')
        try:
            is_on = flag_values.switch(state)
        except ValueError as error:
            raise ConfigError(f'invalid value "{text}" for {source}: {gate}: {error}') from None
        if is_on and FEATURE_GATES[gate] is Support.LATER:
            raise ConfigError(f"{source} {gate}=true is not supported by this version yet; leave it out")
        has_idle_gate |= FEATURE_GATES[gate] is not Support.HONOURED
    return has_idle_gate


# --- checks -------------------------------------------------------------------------------------------


def _build(
    values: dict[str, Value], given: Mapping[str, tuple[str, str]], *, from_file: bool, notices: list[Notice]
) -> Config:
    fields: dict[str, object] = {
        name.replace("-", "_"): values[name]
        for name, flag in FLAGS.items()
        if flag.support is Support.HONOURED and name not in _WITHOUT_FIELD
    }
    fields.update(tls.groups(values))
    if "listen-client-urls" in given and "advertise-client-urls" not in given:
        text = "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        if not from_file:
            raise ConfigError(text)
        notices.append(Notice("warn", text, {"default": FLAGS["advertise-client-urls"].default}))
    name = str(values["name"])
    if not values["data-dir"]:
        fields["data_dir"] = f"{name}.etcd"
        default = {"data-dir": f"{name}.etcd"}
        notices.append(Notice("warn", "'data-dir' was empty; using default", default))
    try:
        fields["discovery"] = service = discovery.group(values)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    fields["has_initial_cluster"] = bool(values["initial-cluster"])
    if not (values["initial-cluster"] or values["discovery-srv"] or service.cluster_token):
        peer_urls = _tuple(values["initial-advertise-peer-urls"])
        fields["initial_cluster"] = ",".join(f"{name}={peer_url}" for peer_url in peer_urls)
    fields["auto_compaction_retention"] = _retention(
        str(values["auto-compaction-mode"]), str(values["auto-compaction-retention"])
    )
    for old, new in (
        ("heartbeat_interval", "heartbeat_interval_ms"),
        ("election_timeout", "election_timeout_ms"),
        ("watch_progress_notify_interval", "watch_progress_notify_interval_s"),
        ("grpc_keepalive_min_time", "grpc_keepalive_min_time_s"),
        ("grpc_keepalive_interval", "grpc_keepalive_interval_s"),
        ("grpc_keepalive_timeout", "grpc_keepalive_timeout_s"),
        ("backend_batch_interval", "backend_batch_interval_s"),
        ("warning_apply_duration", "warning_apply_duration_s"),
        ("warning_unary_request_duration", "warning_unary_request_duration_s"),
        ("corrupt_check_time", "corrupt_check_interval_s"),
        ("compact_hash_check_time", "compact_hash_check_interval_s"),
    ):
        fields[new] = fields.pop(old)
    if values["debug"] and "log-level" not in given:
        fields["log_level"] = "debug"
    if given.get("bcrypt-cost", ("", ""))[1]:  # Whoever sets a cost expects it of all hashes.
        fields["cheap_invited_logins"] = False
    fields["log_rotation"] = _log_rotation(values)
    config = Config(**fields)  # type: ignore[arg-type]
    _check_logging(config)
    _check_urls(config)
    _check_tls(config, notices)
    _check_times(config)
    _check_sizes(config, notices)
    _check_users(config)
    _check_data_dir(config)
    if config.unsafe_no_fsync:
        danger = "the log is not synced: a power failure loses changes that clients were told are stored"
        notices.append(Notice("warn", danger, {"setting": "--unsafe-no-fsync"}))
    if name == FLAGS["name"].default:
        advice = (
            "it isn't recommended to use default name, please set a value for --name. Note that etcd might "
            "run into issue when multiple members have the same default name"
        )
        notices.append(Notice("warn", advice, {"member-name": name}))
    return config


def _retention(mode: str, text: str) -> float:
    """Seconds or revisions. A bare number counts hours in mode periodic (etcd: parseCompactionRetention)."""
    try:
        number = flag_values.count(text)
    except ValueError:
        if mode == "revision":
            expected = "expected a number of revisions, not negative, in mode revision"
            raise ConfigError(f'invalid value "{text}" for --auto-compaction-retention: {expected}') from None
    else:
        return float(number if mode == "revision" else number * 3600)
    try:
        seconds = flag_values.duration_s(text)
    except ValueError:
        seconds = -1.0
    if seconds < 0:
        expected = 'expected a number of hours or a duration such as "30m", not negative'
        raise ConfigError(f'invalid value "{text}" for --auto-compaction-retention: {expected}')
    return seconds


def _log_rotation(values: Mapping[str, Value]) -> log_rotation.LogRotation | None:
    if not values["enable-log-rotation"]:
        return None
    files = set(_tuple(values["log-outputs"])) - {"default", "stderr", "stdout", "systemd/journal"}
    if len(files) != 1:
        raise ConfigError("--log-outputs requires a single file path when --enable-log-rotation is set")
    text = str(values["log-rotation-config-json"])
    try:
        return log_rotation.parse(text)
    except ValueError as error:
        raise ConfigError(f"invalid value '{text}' for --log-rotation-config-json: {error}") from None


def _check_logging(config: Config) -> None:
    if not config.log_outputs:
        raise ConfigError("--log-outputs: expected default, stdout, stderr or paths of files")
    if len(config.log_outputs) > 1 and "default" in config.log_outputs:
        raise ConfigError('multi logoutput for "default" is not supported yet')


def _check_urls(config: Config) -> None:
    for name, urls in (
        ("listen-peer-urls", config.listen_peer_urls),
        ("listen-client-urls", config.listen_client_urls),
        ("listen-client-http-urls", config.listen_client_http_urls),
        ("listen-metrics-urls", config.listen_metrics_urls),
    ):
        for url in urls:
            if not flag_values.is_socket_path(url) and not flag_values.is_bindable(flag_values.host(url)):
                raise ConfigError(f"--{name}: expected IP in URL for binding ({url})")
    if not config.listen_client_urls:
        raise ConfigError("--listen-client-urls: expected at least one URL")
    for name, urls in (
        ("initial-advertise-peer-urls", config.initial_advertise_peer_urls),
        ("advertise-client-urls", config.advertise_client_urls),
    ):
        if not urls:
            raise ConfigError(f"--{name}: expected at least one URL")
        for url in urls:
            if not flag_values.is_socket_path(url) and not flag_values.host(url):
                raise ConfigError(f'--{name} "{url}" must be "host:port" (unexpected empty host ({url}))')


def _check_tls(config: Config, notices: list[Notice]) -> None:
    for url in set(config.listen_client_urls) & set(config.listen_client_http_urls):
        raise ConfigError(
            f"cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        )
    client_urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls)
    try:
        tls.check_protocols(config.tls_protocols)
        for files, prefix, urls in (
            (config.client_tls, "", client_urls),
            (config.peer_tls, "peer-", config.listen_peer_urls),
        ):
            tls.check_files(files, prefix, filter(flag_values.is_tls, urls))
            # Metrics without TLS beside clients with it are usual, as with kubeadm, and show no keys.
            plain = [
                url for url in urls if not (flag_values.is_tls(url) or url in config.listen_metrics_urls)
            ]
            for text, url in tls.unprotected(files, prefix, plain):
                notices.append(Notice("warn", text, {"url": url}))
    except ValueError as error:
        raise ConfigError(str(error)) from None
    served = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_peer_urls)
    exposed = sorted({url for url in served if flag_values.is_reachable(url) and not flag_values.is_tls(url)})
    if exposed:
        advice = "etcd-pyctl cert cluster creates certificates and prints the settings that use them"
        text = "other hosts can reach these URLs, which are without TLS: anyone on the network can read along"
        notices.append(Notice("warn", text, {"urls": exposed, "advice": advice}))
    if config.self_signed_cert_validity == 0 and (config.client_tls.auto or config.peer_tls.auto):
        raise ConfigError("--self-signed-cert-validity is invalid, it should be greater than 0")


def _check_times(config: Config) -> None:
    heartbeat_ms, election_ms = config.heartbeat_interval_ms, config.election_timeout_ms
    if heartbeat_ms == 0:
        raise ConfigError(f"--heartbeat-interval must be >0 (set to {heartbeat_ms}ms)")
    if election_ms == 0:
        raise ConfigError(f"--election-timeout must be >0 (set to {election_ms}ms)")
    if 5 * heartbeat_ms > election_ms:
        raise ConfigError(
            f"--election-timeout[{election_ms}ms] should be at least as 5 times as "
            f"--heartbeat-interval[{heartbeat_ms}ms]"
        )
    if election_ms > LONGEST_ELECTION_TIMEOUT_MS:
        raise ConfigError(
            f"--election-timeout[{election_ms}ms] is too long, and should be set less than "
            f"{LONGEST_ELECTION_TIMEOUT_MS}ms"
        )
    for name, seconds in (
        ("watch-progress-notify-interval", config.watch_progress_notify_interval_s),
        ("grpc-keepalive-min-time", config.grpc_keepalive_min_time_s),
        ("grpc-keepalive-interval", config.grpc_keepalive_interval_s),
        ("grpc-keepalive-timeout", config.grpc_keepalive_timeout_s),
        ("compact-hash-check-time", config.compact_hash_check_interval_s),
    ):
        if seconds <= 0:
            raise ConfigError(f"--{name} must be >0 (set to {seconds:g}s)")
    if config.backend_batch_interval_s < 0:
        raise ConfigError("--backend-batch-interval must not be negative")


def _check_sizes(config: Config, notices: list[Notice]) -> None:
    for name, number in (
        ("snapshot-count", config.snapshot_count),
        ("max-txn-ops", config.max_txn_ops),
        ("max-request-bytes", config.max_request_bytes),
        ("max-concurrent-streams", config.max_concurrent_streams),
    ):
        if number == 0:
            raise ConfigError(f"--{name} must be >0 (set to 0)")
    if config.max_request_bytes > 2**31 - 1:
        raise ConfigError(
            f"--max-request-bytes must be at most 2147483647 (set to {config.max_request_bytes})"
        )
    if config.max_concurrent_streams > 2**32 - 1:
        number = config.max_concurrent_streams
        raise ConfigError(f"--max-concurrent-streams must be at most 4294967295 (set to {number})")
    if config.max_request_bytes > LARGEST_ADVISED_REQUEST_BYTES:
        sizes = {"max-request-bytes": config.max_request_bytes, "advised": LARGEST_ADVISED_REQUEST_BYTES}
        notices.append(Notice("warn", "exceeded recommended request limit", sizes))
    if config.quota_backend_bytes > LARGEST_ADVISED_QUOTA_BYTES:
        sizes = {"quota-size-bytes": config.quota_backend_bytes, "advised": LARGEST_ADVISED_QUOTA_BYTES}
        notices.append(Notice("warn", "quota exceeds the recommended maximum", sizes))


def _check_users(config: Config) -> None:
    try:
        auth_token.parse(config.auth_token)
    except ValueError as error:
        raise ConfigError(f'invalid value "{config.auth_token}" for --auth-token: {error}') from None
    if config.auth_token_ttl == 0:
        raise ConfigError("--auth-token-ttl must be >0 (set to 0)")
    if not 4 <= config.bcrypt_cost <= 31:
        raise ConfigError(f"--bcrypt-cost must be from 4 to 31 (set to {config.bcrypt_cost})")


def _check_data_dir(config: Config) -> None:
    if os.path.exists(config.data_dir) and not os.path.isdir(config.data_dir):
        raise ConfigError(f"--data-dir {config.data_dir}: expected a directory, found a file")


def _tuple(value: Value) -> tuple[str, ...]:
    assert isinstance(value, tuple)
    return value
