"""The command `etcd-py`: runs a member or a proxy, checks a data directory, or prints the version.

Exit status, as for all programs of this project: 0: success. 1: an error in settings, ports or data,
described by one line on standard error. 2: an invalid command line. 130: interrupted by the keyboard
before the member has started.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from etcd_server.config.flags import FLAGS, GROUPS, HONOURED, Flag, Kind
from etcd_server.config.settings import (
    CommandLine,
    Config,
    ConfigError,
    Loaded,
    UsageError,
    load,
    parse_command_line,
)
from etcd_server.runtime import logs
from etcd_server.startup import bootstrap
from etcd_server.startup.discovery import srv
from etcd_server.version import ETCD_VERSION, describe

log = logging.getLogger("etcd_server")

USAGE = """\
Usage:

  etcd-py [flags]              run a member
  etcd-py setup --address ...  start a cluster with TLS, users and backups; see etcd-py setup --help
  etcd-py join [FILE]          join such a cluster, with the output of etcd-pyctl invite member
  etcd-py renew                renew the certificates of such a member; a timer does this
  etcd-py recover              go on with this host's member alone, after the quorum is lost for ever
  etcd-py check-config [flags] check flags, variables and --config-file, and start nothing
  etcd-py verify [DATA-DIR]    check the files of a member that is not running; exit status 1: not sound
  etcd-py rekey DATA-DIR ...   encrypt the files of a member that is not running, or change their key
  etcd-py gateway start ...    pass TCP connections to the members; its flags: etcd-py gateway --help
  etcd-py grpc-proxy start ... serve many clients with few watches; its flags: etcd-py grpc-proxy --help
  etcd-py version              print the version
  etcd-py --help               explain every flag

Examples:

  etcd-py --data-dir /var/lib/etcd-py
  etcd-py --name host1 --data-dir /var/lib/etcd-py \\
      --listen-client-urls http://127.0.0.1:2379,http://10.0.0.1:2379 \\
      --advertise-client-urls http://10.0.0.1:2379
  etcd-py --config-file /etc/etcd-py/etcd-py.toml

A flag is written with one dash or two, as -name=value or -name value; a boolean alone means true. Each can
also be set by an environment variable: --data-dir is ETCD_DATA_DIR. A flag wins over the environment. With
--config-file (or ETCD_CONFIG_FILE) all settings are read from that file, by the same names, and the others
are ignored. A duration is written as 100ms, 5s or 1h30m.
"""


def run(arguments: Sequence[str]) -> int:
    """Run the command; returns the exit status."""
    words: list[str] = []
    try:
        if arguments and arguments[0] in _WITH_OWN_FLAGS:
            return _WITH_OWN_FLAGS[arguments[0]](arguments[1:])
        command_line = parse_command_line(arguments, words)
        return _COMMANDS[words[0]](command_line, words[1:]) if words else _server(command_line)
    except UsageError as error:
        _complain(f"{error}; see etcd-py --help")
        return error.exit_status
    except ConfigError as error:
        _complain(str(error))
        return error.exit_status


def _complain(text: str) -> None:
    """Print one line on standard error.

    The text may quote the name of a member, or the answer of another host.
    """
    print(f"etcd-py: {logs.one_line(text)}", file=sys.stderr)


def help_text() -> str:
    """The text of `--help`: the usage, then all flags with their defaults."""
    import textwrap

    lines = [USAGE]
    for group, flags in GROUPS.items():
        lines.append(f"{group}:")
        if flags[0].support is HONOURED:
            lines += [line for flag in flags for line in _flag_lines(flag)]
        else:
            names = ", ".join(flag.name for flag in flags)
            lines += textwrap.wrap(
                names, 100, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False
            )
        lines.append("")
    lines.append(f"The flags are those of etcd {ETCD_VERSION}. More: docs/reference/configuration.md\n")
    return "\n".join(lines)


def _flag_lines(flag: Flag) -> list[str]:
    import textwrap

    head = f"  --{flag.name}" + (
        "" if flag.kind is Kind.SWITCH and flag.default == "false" else f" '{flag.default}'"
    )
    heads = [head] if len(head) <= 100 else [f"  --{flag.name}", f"      '{flag.default}'"]
    choices = f" One of: {', '.join(flag.choices)}." if len(flag.choices) > 1 else ""
    text = textwrap.wrap(flag.help + choices, 96, break_on_hyphens=False, break_long_words=False)
    return [*heads, *(f"      {line}" for line in text)]


def _server(command_line: CommandLine) -> int:
    if command_line.is_set("help"):
        print(help_text(), end="")
        return 0
    if command_line.is_set("version"):
        print(describe(), end="")
        return 0
    loaded = load(command_line, os.environ)
    config = loaded.config
    if bootstrap.is_new(config.data_dir) and not config.discovery.cluster_token:
        if config.discovery_srv:
            config = srv.with_members_from_dns(config)
            loaded = replace(loaded, config=config)
        bootstrap.first_entries(config)
    logs.configure(config.log_level, config.log_format, config.log_outputs, config.log_rotation)
    _tell(loaded)
    return _run(loaded)


def _tell(loaded: Loaded) -> None:
    for notice in loaded.notices:
        log.log(logs.LEVELS[notice.level], notice.message, extra=dict(notice.fields))


def _run(loaded: Loaded) -> int:
    # Imported here, so that --help and --version are fast.
    from etcd_server.runtime.event_log import tell_start
    from etcd_server.startup import assembly
    from etcd_server.storage.errors import StorageError
    from etcd_server.transport.grpc import WireError

    tell_start(loaded.config)
    try:
        status = (_discover if loaded.config.discovery.cluster_token else assembly.run)(loaded.config)
        log.info("closed etcd server", extra={"data-dir": loaded.config.data_dir})
        return status
    except (ConfigError, StorageError, WireError) as error:
        if not logs.to_standard_error(loaded.config.log_outputs):
            log.critical("failed to run", extra={"error": str(error)})
        _complain(str(error))
        return 1


def _discover(config: Config) -> int:
    """Run a member whose settings name a discovery service. Raises as `assembly.run`."""
    from etcd_server.startup import assembly

    if not bootstrap.is_new(config.data_dir):
        log.warning("discovery token ignored since a cluster has already been initialized")
        return assembly.run(config)
    from etcd_server.startup.discovery import fallback, rendezvous, waiting

    if peer_urls := fallback.stored_peers(config):
        return fallback.forward(config, peer_urls)
    try:
        config = waiting.with_discovered_members(config, assembly.read_key(config.data_key_file))
    except waiting.Terminated:
        return 0
    except rendezvous.Refusal as refusal:
        if isinstance(refusal, rendezvous.ClusterIsFull) and config.discovery.fallback == "proxy":
            return fallback.forward(config, refusal.peer_urls)
        raise ConfigError(f"discovery: {refusal}") from None
    return assembly.run(config)


def _verify(command_line: CommandLine, words: Sequence[str]) -> int:
    """Check the given data directory, or by default the one from the settings."""
    from etcd_server.storage.encryption import DataKey
    from etcd_server.storage.errors import StorageError
    from etcd_server.storage.verify import verify

    if command_line.is_set("help"):
        return _server(command_line)
    if len(words) > 1:
        raise UsageError(f'verify: unexpected argument "{words[1]}"')
    if words:
        variable = os.environ.get(FLAGS["data-key-file"].environment_name, "")
        data_dir, key_file = words[0], command_line.given.get("data-key-file", ("", variable))[1]
    else:
        config = load(command_line, os.environ).config
        data_dir, key_file = config.data_dir, config.data_key_file
    try:
        report = verify(data_dir, DataKey.read(key_file) if key_file else None)
    except StorageError as error:
        raise ConfigError(str(error)) from error
    print("\n".join(map(logs.one_line, report.lines())))
    return 0 if report.is_sound else 1


def _version(command_line: CommandLine, words: Sequence[str]) -> int:
    if words:
        raise UsageError(f'version: unexpected argument "{words[0]}"')
    print(describe(), end="")
    return 0


def _check_config(arguments: Sequence[str]) -> int:
    command_line = parse_command_line(arguments)
    if command_line.is_set("help"):
        return _server(command_line)
    load(command_line, os.environ)
    return 0


def _rekey(arguments: Sequence[str]) -> int:
    from etcd_server.startup.rekey import rekey

    return rekey(arguments)


def _proxy_values(name: str, arguments: Sequence[str]) -> Mapping[str, object]:
    """Read the flags of a proxy, and open its log."""
    from etcd_server.proxy.flags import parse

    values, ignored = parse(name, arguments)
    logs.configure("debug" if values.get("debug") else "info", "json", ("stderr",))
    for flag in ignored:
        log.warning("setting has no effect here", extra={"setting": f"--{flag.name}", "reason": flag.help})
    return values


def _gateway(arguments: Sequence[str]) -> int:
    from etcd_server.proxy import gateway

    return gateway.run(_proxy_values("gateway", arguments))


def _grpc_proxy(arguments: Sequence[str]) -> int:
    from etcd_server.proxy import grpc_proxy

    return grpc_proxy.run(_proxy_values("grpc-proxy", arguments))


_COMMANDS: dict[str, Callable[[CommandLine, Sequence[str]], int]] = {"verify": _verify, "version": _version}
_WITH_OWN_FLAGS: dict[str, Callable[[Sequence[str]], int]] = {
    "check-config": _check_config,
    "rekey": _rekey,
    "gateway": _gateway,
    "grpc-proxy": _grpc_proxy,
}
"""Commands that read their own flags, not those of a member. They get the arguments after their name."""
