"""Settings: their sources, their values, and the messages for those that are refused."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from etcd_server.config.discovery import Discovery
from etcd_server.config.flags import FLAGS, FORMER_NAMES, GROUPS, IGNORED, LATER, Kind
from etcd_server.config.settings import Config, ConfigError, Loaded, UsageError, load, parse_command_line
from etcd_server.config.tls import TlsFiles, TlsProtocols

CLIENT = ("--listen-client-urls", "http://127.0.0.1:1", "--advertise-client-urls", "http://127.0.0.1:1")


def loaded(*arguments: str, **environment: str) -> Loaded:
    return load(parse_command_line(arguments), environment)


def config(*arguments: str, **environment: str) -> Config:
    return loaded(*arguments, **environment).config


def refusal(*arguments: str, **environment: str) -> str:
    with pytest.raises(ConfigError) as caught:
        loaded(*arguments, **environment)
    assert "\n" not in str(caught.value)
    assert caught.value.exit_status == 1
    return str(caught.value)


def warnings(*arguments: str, **environment: str) -> list[tuple[str, dict[str, object]]]:
    notices = loaded("--name", "m", "--data-dir", "d", *arguments, **environment).notices
    return [(notice.message, dict(notice.fields)) for notice in notices if notice.level == "warn"]


# --- defaults -----------------------------------------------------------------------------------------


def test_defaults_are_those_of_etcd() -> None:
    assert config() == Config(
        name="default",
        data_dir="default.etcd",
        wal_dir="",
        listen_client_urls=("http://localhost:2379",),
        listen_client_http_urls=(),
        listen_peer_urls=("http://localhost:2380",),
        listen_metrics_urls=(),
        advertise_client_urls=("http://localhost:2379",),
        initial_advertise_peer_urls=("http://localhost:2380",),
        initial_cluster="default=http://localhost:2380",
        discovery=Discovery(),
        discovery_srv="",
        discovery_srv_name="",
        initial_cluster_state="new",
        initial_cluster_token="etcd-cluster",
        heartbeat_interval_ms=100,
        election_timeout_ms=1000,
        pre_vote=True,
        strict_reconfig_check=True,
        initial_election_tick_advance=True,
        max_learners=1,
        force_new_cluster=False,
        unsafe_no_fsync=False,
        backend_batch_interval_s=0.0,
        enable_grpc_gateway=True,
        enable_console=True,
        enable_v2=True,
        snapshot_count=10_000,
        snapshot_catchup_entries=5_000,
        quota_backend_bytes=0,
        max_txn_ops=128,
        max_request_bytes=1_572_864,
        max_concurrent_streams=4096,
        grpc_keepalive_min_time_s=5.0,
        grpc_keepalive_interval_s=7200.0,
        grpc_keepalive_timeout_s=20.0,
        compact_near_quota=False,
        auto_compaction_mode="periodic",
        auto_compaction_retention=0.0,
        initial_corrupt_check=False,
        corrupt_check_interval_s=0.0,
        compact_hash_check_enabled=False,
        compact_hash_check_interval_s=60.0,
        watch_progress_notify_interval_s=600.0,
        auth_token="simple",
        auth_token_ttl=300,
        bcrypt_cost=10,
        cheap_invited_logins=True,
        client_tls=TlsFiles(),
        peer_tls=TlsFiles(skip_address_check=False),
        tls_protocols=TlsProtocols(min_version="TLS1.2", max_version="", cipher_suites=()),
        self_signed_cert_validity=1,
        host_whitelist=("*",),
        cors=(),
        log_level="info",
        log_format="json",
        log_outputs=("default",),
        log_rotation=None,
        metrics="basic",
        warning_apply_duration_s=0.1,
        warning_unary_request_duration_s=0.3,
        data_key_file="",
        archive_dir="",
        archive_key_file="",
        audit_log="",
        audit_level="changes",
    )


def test_a_warning_for_the_default_name_and_directory() -> None:
    messages = [notice.message for notice in loaded().notices]
    assert messages[0] == "'data-dir' was empty; using default"
    assert messages[1].startswith("it isn't recommended to use default name, please set a value for --name.")
    assert warnings() == []


def test_the_directory_and_the_cluster_depend_on_the_name() -> None:
    named = config(
        "--name", "m1", "--initial-advertise-peer-urls", "http://10.0.0.1:2380,http://10.0.0.2:2380"
    )
    assert named.data_dir == "m1.etcd"
    assert named.initial_cluster == "m1=http://10.0.0.1:2380,m1=http://10.0.0.2:2380"


def test_tls_that_protects_nothing_is_warned_of() -> None:
    found = warnings("--cert-file", "c", "--key-file", "k", "--peer-client-cert-auth")
    url = {"url": "http://localhost:2379"}
    assert found == [
        ("scheme is http or unix while key and cert files are present; ignoring key and cert files", url),
        (
            "scheme is http or unix while --peer-client-cert-auth is enabled; ignoring client cert auth for "
            "this URL",
            {"url": "http://localhost:2380"},
        ),
    ]


def test_ports_without_tls_that_others_can_reach_are_warned_of() -> None:
    urls = "http://10.0.0.1:2379,http://127.0.0.1:2379,http://[::1]:2379,unix:///s"
    [(text, fields)] = warnings(
        "--listen-client-urls", urls, "--advertise-client-urls", urls, "--listen-peer-urls", "http://[::]:1"
    )
    assert "without TLS" in text
    assert fields["urls"] == ["http://10.0.0.1:2379", "http://[::]:1"]
    assert "etcd-pyctl cert cluster" in str(fields["advice"])


# --- the command line ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "arguments",
    [
        ["--max-txn-ops", "7"],
        ["-max-txn-ops", "7"],
        ["--max-txn-ops=7"],
        ["-max-txn-ops=7"],
        ["--max-txn-ops=0x7"],
        ["--max-txn-ops=1", "-max-txn-ops=7"],
    ],
)
def test_one_dash_or_two_with_or_without_an_equals_sign(arguments: list[str]) -> None:
    assert config(*arguments).max_txn_ops == 7


@pytest.mark.parametrize(
    ("arguments", "value"),
    [
        (["--pre-vote"], True),
        (["-pre-vote=false"], False),
        (["--pre-vote=F"], False),
        (["--pre-vote=1"], True),
        (["--pre-vote=false", "--pre-vote"], True),
    ],
)
def test_a_switch_without_a_value_is_true(arguments: list[str], value: bool) -> None:
    assert config(*arguments).pre_vote is value


def test_a_switch_takes_no_further_argument() -> None:
    with pytest.raises(UsageError, match=r'^"false" is not a valid flag$'):
        parse_command_line(["--pre-vote", "false"])


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--nosuch"], "flag provided but not defined: --nosuch"),
        (["-nosuch=1"], "flag provided but not defined: -nosuch"),
        (["--data-dri", "x"], "flag provided but not defined: --data-dri (did you mean --data-dir?)"),
        (["--name"], "flag needs an argument: --name: text"),
        (["serve"], '"serve" is not a valid flag'),
        (["--name", "a", "--", "b"], '"--" is not a valid flag'),
        (["-"], '"-" is not a valid flag'),
    ],
)
def test_an_invalid_command_line(arguments: list[str], text: str) -> None:
    with pytest.raises(UsageError) as caught:
        parse_command_line(arguments)
    assert str(caught.value) == text
    assert caught.value.exit_status == 2


# --- values -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("5s", 5.0),
        ("100ms", 0.1),
        ("1h30m", 5400.0),
        ("1.5h", 5400.0),
        ("2m0.5s", 120.5),
        ("600000000us", 600.0),
        ("60000000000ns", 60.0),
    ],
)
def test_durations(text: str, seconds: float) -> None:
    assert config("--watch-progress-notify-interval", text).watch_progress_notify_interval_s == seconds


@pytest.mark.parametrize("text", ["5", "s", "5 s", "5x", "1h-5m", "", "-", "."])
def test_invalid_durations(text: str) -> None:
    if text:
        assert refusal("--watch-progress-notify-interval", text) == (
            f'invalid value "{text}" for --watch-progress-notify-interval: '
            'expected a duration such as "100ms", "5s" or "1h30m"'
        )
    else:
        assert config("--watch-progress-notify-interval", text).watch_progress_notify_interval_s == 600.0


@pytest.mark.parametrize(
    ("mode", "text", "retention"),
    [
        ("periodic", "0", 0.0),
        ("periodic", "2", 7200.0),
        ("periodic", "30m", 1800.0),
        ("revision", "0", 0.0),
        ("revision", "1000", 1000.0),
    ],
)
def test_retention_counts_hours_or_revisions(mode: str, text: str, retention: float) -> None:
    settings = config("--auto-compaction-mode", mode, "--auto-compaction-retention", text)
    assert (settings.auto_compaction_mode, settings.auto_compaction_retention) == (mode, retention)


@pytest.mark.parametrize(
    ("mode", "text"), [("periodic", "-1"), ("periodic", "soon"), ("revision", "5m"), ("revision", "-1")]
)
def test_invalid_retentions(mode: str, text: str) -> None:
    text_of_error = refusal("--auto-compaction-mode", mode, f"--auto-compaction-retention={text}")
    assert text_of_error.startswith(
        f'invalid value "{text}" for --auto-compaction-retention: expected a number of'
    )


def test_urls_are_sorted_without_duplicates() -> None:
    urls = "http://127.0.0.1:9, [::1]:5,127.0.0.1:9,unix:///run/etcd.sock"
    assert config("--listen-metrics-urls", urls).listen_metrics_urls == (
        "http://127.0.0.1:9",
        "http://[::1]:5",
        "unix:///run/etcd.sock",
    )


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
        ("ftp://a:1", "URL scheme must be http, https, unix, or unixs: ftp://a:1"),
        ("http://127.0.0.1", 'URL address does not have the form "host:port": http://127.0.0.1'),
        ("http://127.0.0.1:99999", 'URL address does not have the form "host:port": http://127.0.0.1:99999'),
        ("http://::1:2379", 'URL address does not have the form "host:port": http://::1:2379'),
        ("http://127.0.0.1:1/x", "URL must not contain a path: http://127.0.0.1:1/x"),
        (
            "http://u@127.0.0.1:1",
            "URL must be a scheme, a host and a port, and nothing else: http://u@127.0.0.1:1",
        ),
        ("unix://", "URL has no path of a socket: unix://"),
    ],
)
@pytest.mark.parametrize("flag", ["listen-client-urls", "advertise-client-urls", "listen-metrics-urls"])
def test_invalid_urls(flag: str, url: str, text: str) -> None:
    assert refusal(f"--{flag}", url) == f'invalid value "{url}" for --{flag}: {text}'


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (
            ["--heartbeat-interval", "abc"],
            'invalid value "abc" for --heartbeat-interval: expected a whole number',
        ),
        (["--max-txn-ops=-1"], 'invalid value "-1" for --max-txn-ops: expected a whole number, not negative'),
        (
            ["--max-txn-ops=9223372036854775808"],
            'invalid value "9223372036854775808" for --max-txn-ops: value out of range',
        ),
        (["--pre-vote=maybe"], 'invalid value "maybe" for --pre-vote: expected true or false'),
        (
            ["--log-level", "loud"],
            'invalid value "loud" for --log-level: expected debug or info or warn or error or panic or fatal',
        ),
        (
            ["--auto-compaction-mode", "x"],
            'invalid value "x" for --auto-compaction-mode: expected periodic or revision',
        ),
        (
            ["--initial-cluster-state", "x"],
            'invalid value "x" for --initial-cluster-state: expected new or existing',
        ),
        (["--logger", "capnslog"], 'invalid value "capnslog" for --logger: expected zap'),
    ],
)
def test_invalid_values_are_named(arguments: list[str], text: str) -> None:
    assert refusal(*arguments) == text


# --- checks -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (
            ["--listen-client-urls", "http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            [
                "--listen-client-urls",
                "http://example.com:1",
                "--advertise-client-urls",
                "http://example.com:1",
            ],
            "--listen-client-urls: expected IP in URL for binding (http://example.com:1)",
        ),
        (
            ["--listen-peer-urls", "http://:2380"],
            "--listen-peer-urls: expected IP in URL for binding (http://:2380)",
        ),
        (
            ["--advertise-client-urls", "http://:2379"],
            '--advertise-client-urls "http://:2379" must be "host:port" (unexpected empty host (http://:2379))',
        ),
        (
            ["--listen-peer-urls", "https://127.0.0.1:2380"],
            "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for peer url "
            "https://127.0.0.1:2380 with HTTPS scheme",
        ),
        (
            ["--listen-metrics-urls", "unixs:///x"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url unixs:///x with HTTPS "
            "scheme",
        ),
        (
            ["--cert-file", "c"],
            "--cert-file, --key-file: KeyFile and CertFile must both be present[key: , cert: c]",
        ),
        (
            ["--peer-client-key-file", "k"],
            "--peer-client-cert-file, --peer-client-key-file: ClientKeyFile and ClientCertFile must both be "
            "present or both absent[key: k, cert: ]",
        ),
        (
            ["--peer-cert-allowed-cn", "a,b", "--peer-cert-allowed-hostname", "c"],
            "--peer-cert-allowed-cn, --peer-cert-allowed-hostname: AllowedCNs and AllowedHostnames are "
            "mutually exclusive (cns=a,b, hostnames=c)",
        ),
        (["--tls-min-version", "1.2"], 'unexpected TLS version "1.2" (must be one of: TLS1.2, TLS1.3)'),
        (
            ["--tls-min-version", "TLS1.3", "--tls-max-version", "TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            ["--tls-min-version", "TLS1.3", "--cipher-suites", "x"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            ["--auto-tls", "--self-signed-cert-validity", "0"],
            "--self-signed-cert-validity is invalid, it should be greater than 0",
        ),
        (
            ["--listen-client-http-urls", "http://localhost:2379"],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url "
            "http://localhost:2379",
        ),
        (["--heartbeat-interval", "0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (["--election-timeout", "0"], "--election-timeout must be >0 (set to 0ms)"),
        (
            ["--election-timeout", "499"],
            "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            ["--election-timeout", "50001"],
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (["--log-outputs", "default,stdout"], 'multi logoutput for "default" is not supported yet'),
        (
            ["--watch-progress-notify-interval=-1s"],
            "--watch-progress-notify-interval must be >0 (set to -1s)",
        ),
        (["--bcrypt-cost", "3"], "--bcrypt-cost must be from 4 to 31 (set to 3)"),
        (["--auth-token-ttl", "0"], "--auth-token-ttl must be >0 (set to 0)"),
        (["--auth-token", "x"], 'invalid value "x" for --auth-token: expected simple or jwt,...'),
        (
            ["--auth-token", "jwt,ttl=5m"],
            'invalid value "jwt,ttl=5m" for --auth-token: expected sign-method=..., such as RS256',
        ),
        (["--max-request-bytes", "0"], "--max-request-bytes must be >0 (set to 0)"),
        (["--snapshot-count", "0"], "--snapshot-count must be >0 (set to 0)"),
        (
            ["--max-request-bytes", "3000000000"],
            "--max-request-bytes must be at most 2147483647 (set to 3000000000)",
        ),
    ],
)
def test_checks(arguments: list[str], text: str) -> None:
    assert refusal(*arguments) == text


def test_a_data_directory_that_is_a_file(tmp_path: Path) -> None:
    path = tmp_path / "data"
    path.write_text("")
    assert refusal("--data-dir", str(path)) == f"--data-dir {path}: expected a directory, found a file"


def test_a_warning_for_large_sizes() -> None:
    assert [message for message, _ in warnings("--quota-backend-bytes", str(9 * 1024**3))] == [
        "quota exceeds the recommended maximum"
    ]
    assert [message for message, _ in warnings("--max-request-bytes", str(11 * 1024**2))] == [
        "exceeded recommended request limit"
    ]


def test_a_warning_for_unsynced_writes() -> None:
    ((message, fields),) = warnings("--unsafe-no-fsync")
    assert "a power failure loses" in message and fields == {"setting": "--unsafe-no-fsync"}


# --- the environment ----------------------------------------------------------------------------------


def test_flags_take_precedence_over_the_environment() -> None:
    settings = config("--name", "flag", ETCD_NAME="environment", ETCD_MAX_TXN_OPS="7", ETCD_SNAPSHOT_COUNT="")
    assert (settings.name, settings.max_txn_ops, settings.snapshot_count) == ("flag", 7, 10_000)


def test_unused_variables_are_reported() -> None:
    found = warnings(ETCD_NAME="x", ETCD_NONSENSE="1", ETCD_VERSION="2", ETCDCTL_API="3", HOME="/")
    assert found == [
        ("environment variable is shadowed by the command-line flag", {"environment-variable": "ETCD_NAME"}),
        ("unrecognized environment variable", {"environment-variable": "ETCD_NONSENSE"}),
        ("unrecognized environment variable", {"environment-variable": "ETCD_VERSION"}),
    ]


def test_an_invalid_value_in_the_environment_is_named() -> None:
    assert (
        refusal(ETCD_MAX_TXN_OPS="many")
        == 'invalid value "many" for ETCD_MAX_TXN_OPS: expected a whole number'
    )


# --- unsupported flags ---------------------------------------------------------------------------------


@pytest.mark.parametrize("name", [flag.name for flag in FLAGS.values() if flag.support is LATER])
def test_an_unsupported_flag_is_refused_unless_it_has_its_default(name: str) -> None:
    flag = FLAGS[name]
    config(f"--{name}={flag.default}")
    given = {
        Kind.SWITCH: "false" if flag.default == "true" else "true",
        Kind.URLS: "http://127.0.0.1:1",
        Kind.COUNT: "77",
        Kind.DURATION: "77s",
    }
    text = given.get(flag.kind, "something")
    assert refusal(f"--{name}={text}").startswith(
        f'--{name} "{text}" is not supported by this version yet; leave it'
    )


@pytest.mark.parametrize("name", [flag.name for flag in FLAGS.values() if flag.support is IGNORED])
def test_a_flag_without_effect_is_accepted_with_a_message(name: str) -> None:
    flag = FLAGS[name]
    assert warnings(f"--{name}={flag.default}") == []
    other = {
        Kind.SWITCH: "false" if flag.default == "true" else "true",
        Kind.COUNT: "77",
        Kind.INTEGER: "77",
        Kind.DURATION: "77s",
    }
    text = (
        "PriorityRequest=true"
        if name == "feature-gates"
        else other.get(flag.kind, flag.choices[-1] if flag.choices else "x")
    )
    assert warnings(f"--{name}={text}") == [
        (
            "setting has no effect here",
            {
                "setting": f"--{name}",
                "value": text,
                "reason": flag.help,
            },
        )
    ]
    assert re.search("[;,] |which is|there, too", flag.help), "the help says why"


def test_former_names_are_accepted() -> None:
    settings = config("--experimental-watch-progress-notify-interval", "5s", ETCD_LOG_OUTPUT="stderr")
    assert settings.watch_progress_notify_interval_s == 5.0
    assert settings.log_outputs == ("stderr",)
    assert set(FORMER_NAMES.values()) <= set(FLAGS)
    assert not set(FORMER_NAMES) & set(FLAGS)


def test_feature_gates_are_parsed_and_unknown_ones_refused() -> None:
    assert refusal("--feature-gates", "Nonsense=true").startswith(
        'invalid value "Nonsense=true" for --feature-gates: unknown gate Nonsense; there are AllAlpha,'
    )
    assert refusal("--feature-gates", "AllBeta").endswith("AllBeta: expected true or false")


def test_two_feature_gates_are_honoured() -> None:
    gates = "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=false"
    settings = config(gates)
    assert (settings.initial_corrupt_check, settings.compact_hash_check_enabled) == (True, False)
    assert warnings(gates) == []
    settings = config("--feature-gates=AllAlpha=true,InitialCorruptCheck=false")
    assert (settings.initial_corrupt_check, settings.compact_hash_check_enabled) == (False, True)
    settings = config("--experimental-compact-hash-check-enabled", "--experimental-corrupt-check-time=5m")
    assert (settings.compact_hash_check_enabled, settings.corrupt_check_interval_s) == (True, 300.0)
    assert "must be >0" in refusal("--compact-hash-check-time", "0s")


def test_no_flag_that_protects_data_or_access_is_accepted_without_effect() -> None:
    """A server that ignored such a flag would be less safe than its administrator expects."""
    guards = re.compile("corrupt|hash-check|fsync|tls|cert|cipher|auth|crypt|cors|whitelist")
    ignored = [flag.name for flag in FLAGS.values() if flag.support is IGNORED]
    assert not [name for name in ignored if guards.search(name)]


def test_the_table_is_consistent() -> None:
    names = [flag.name for flags in GROUPS.values() for flag in flags]
    assert len(names) == len(set(names))
    for flag in FLAGS.values():
        assert flag.help.endswith((".", ".)")) and "\n" not in flag.help, flag.name
        assert flag.environment_name == "ETCD_" + flag.name.replace("-", "_").upper()


@pytest.mark.parametrize(("cost", "is_cheap"), [("", True), ("10", False), ("12", False)])
def test_a_cost_that_is_set_outranks_cheap_invited_logins(cost, is_cheap):
    both = {"ETCD_CHEAP_INVITED_LOGINS": "true", "ETCD_BCRYPT_COST": cost}
    assert config(**both).cheap_invited_logins == is_cheap
    assert config(ETCD_BCRYPT_COST=cost).cheap_invited_logins == is_cheap
    assert warnings(**both) == []
    assert warnings(ETCD_BCRYPT_COST=cost) == []
