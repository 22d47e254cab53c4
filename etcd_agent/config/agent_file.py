"""Loads agent.toml, and the resource and service files, into one frozen ``AgentConfig``.

docs/reference/agent-settings.md lists every key. Names are confd's where confd has one, otherwise
consul-template's. Everything is checked before anything is used: a reload with a wrong file keeps the old
configuration.
"""

from __future__ import annotations

import os
import socket
from typing import Any

from etcd_agent.config import DEFAULT_PATH, confd_file, converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.resource_file import (
    ResourceDefaults,
    load_resources,
    named_reloads,
    wait_settings,
)
from etcd_agent.config.rollout_table import group_settings
from etcd_agent.config.services_file import load_services
from etcd_agent.config.toml_table import Table, read_toml
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import (
    AgentConfig,
    Backend,
    Credentials,
    Plans,
    PluginsConfig,
    RenderLimits,
    Report,
    Retry,
    Safety,
    Srv,
    Wait,
)

DEFAULT_STATE_DIR = "/var/lib/etcd-py-agent"
DEFAULT_RUNTIME_DIR = "/run/etcd-py-agent"


def instance_path(instance: str | None) -> str:
    """The file of one of several agents of this host, or of the only one. Raises ConfigError."""
    if instance is None:
        return DEFAULT_PATH
    if not converters.NAME.fullmatch(instance):
        raise ConfigError(f"--instance: expected letters, digits, '.', '_' and '-', not {instance!r}")
    return f"{os.path.dirname(DEFAULT_PATH)}/{instance}.toml"


def load(path: str, instance: str | None = None) -> AgentConfig:
    """The whole configuration; ``instance`` names the state directory if the file does not.

    Raises ConfigError: one line, ``FILE:LINE:COLUMN: what, and what was expected``.
    """
    root = confd_file.settings(read_toml(path))
    root.take("config_version", _version, 1)
    confdir = root.take("confdir", tables.absolute_path, _confdir(path, instance))
    prefix = root.take("prefix", tables.key_path, "")
    wait = wait_settings(root.table("wait"), Wait())
    commands = root.table("commands")
    check_timeout_s = commands.take("check_timeout", tables.duration, 30.0)
    reload_timeout_s = commands.take("reload_timeout", tables.duration, 60.0)
    on_error = commands.take("on_error", tables.choice("retry", "hold", "exit"), "retry")
    commands.finish()
    safety_table = root.table("safety")
    rollback = safety_table.take("rollback", tables.boolean, True)
    safety = _safety(safety_table)
    plugins_table = root.table("plugins")
    plugins, plugin_settings = _plugins(plugins_table, confdir)
    host = root.table("host")
    host_id = host.take("id", tables.string, "%H").replace("%H", socket.gethostname())
    labels: dict[str, str] = host.take("labels", tables.string_map, {})
    host.finish()
    state_dir = root.take("state_dir", tables.absolute_path, _state_dir(instance))
    rollout_table = root.table("rollout")
    credentials = _credentials(root, instance)
    # Only an invitation is known to give the permissions for plans.
    answers_plans = credentials.is_from_invitation and "enabled" not in root.table("plan")
    answers_plans = rollout_table.take("answer_plans", tables.boolean, answers_plans)
    rollout = group_settings(rollout_table, labels)
    srv = _srv(root)
    nodes: tuple[str, ...] = root.take(
        "nodes", converters.endpoints, () if srv else ("http://127.0.0.1:2379",)
    )
    reloads = named_reloads(root.table("reloads"), reload_timeout_s)
    defaults = ResourceDefaults(
        prefix,
        wait,
        check_timeout_s,
        reload_timeout_s,
        rollback,
        plugin_settings,
        rollout,
        nodes,
        reloads,
        host_id,
        labels,
    )
    config = AgentConfig(
        source=path,
        confdir=confdir,
        state_dir=state_dir,
        nodes=nodes,
        srv=srv,
        follow_members=root.take("follow_members", tables.boolean, False),
        prefix=prefix,
        watch=root.take("watch", tables.boolean, True),
        interval_s=root.take("interval", converters.positive_duration, 600.0),
        start_grace_s=root.take("start_grace", tables.duration, 10.0),
        noop=root.take("noop", tables.boolean, False),
        sync_only=root.take("sync_only", tables.boolean, False),
        keep_stage_file=root.take("keep_stage_file", tables.boolean, False),
        log_level=root.take("log_level", tables.choice("debug", "info", "warning", "error"), "info"),
        log_format=root.take("log_format", tables.choice("journal", "text", "json"), "text"),
        host_id=host_id,
        labels=labels,
        backend=_backend(root),
        on_error=on_error,
        safety=safety,
        plugins=plugins,
        resources=load_resources(confdir, defaults),
        rollout=rollout,
        report=_report(root.table("report")),
        plan=_plans(root.table("plan"), rollout.group if answers_plans else ""),
        render=_render(root.table("render")),
        services=load_services(confdir, host_id),
        credentials=credentials,
        **_listen(root.table("http")),
        schema_prefix=_schema_prefix(root.table("schema")),
        runtime_dir=root.take("runtime_dir", tables.absolute_path, _runtime_dir(state_dir)),
    )
    root.finish()
    return config


@tables.accepts(enum=[1])
def _version(value: Any) -> int:
    if value != 1:
        raise ValueError(f"expected 1, the only version that this agent knows, not {tables.describe(value)}")
    return 1


def _confdir(path: str, instance: str | None) -> str:
    folder = os.path.dirname(os.path.abspath(path))
    return folder if instance is None else f"{folder}/{instance}"


def _state_dir(instance: str | None) -> str:
    return DEFAULT_STATE_DIR if instance is None else f"{DEFAULT_STATE_DIR}/{instance}"


def _runtime_dir(state_dir: str) -> str:
    """systemd's RuntimeDirectory=, or the user's own if it is not writable, or none that is shared."""
    if os.geteuid() == 0 or os.access(DEFAULT_RUNTIME_DIR, os.W_OK):
        return DEFAULT_RUNTIME_DIR
    user = os.environ.get("XDG_RUNTIME_DIR")
    return f"{user}/etcd-py-agent" if user else state_dir


def _render(table: Table) -> RenderLimits:
    limits = RenderLimits(
        timeout_s=table.take("timeout", converters.positive_duration, RenderLimits().timeout_s),
        memory_bytes=table.take("memory", tables.size, RenderLimits().memory_bytes),
    )
    table.finish()
    return limits


def _report(table: Table) -> Report:
    report = Report(
        enabled=table.take("enabled", tables.boolean, True),
        prefix=table.take("prefix", tables.key_path, "/_agents/status"),
        ttl_s=table.take("ttl", converters.ttl, 90.0),
        ephemeral=table.take("ephemeral", tables.boolean, False),
    )
    table.finish()
    return report


def _plans(table: Table, group: str) -> Plans:
    enabled = table.take("enabled", tables.boolean, False)
    plans = Plans(
        enabled=enabled,
        group="" if enabled else group,
        prefix=table.take("prefix", tables.key_path, "/_agents/plan"),
    )
    table.finish()
    return plans


def _backend(root: Table) -> Backend:
    """The table ``[backend]``, or its type alone, as in confd: ``backend = "etcd"``."""
    kind = tables.choice("etcdv3", "etcd")
    if isinstance(root.raw.get("backend"), str):
        return Backend(type=root.take("backend", kind, ""))
    table = root.table("backend")
    retry_table = table.table("retry")
    retry = Retry(
        attempts=retry_table.take("attempts", tables.integer(0, 10**6), 0),
        backoff_s=retry_table.take("backoff", converters.positive_duration, 0.25),
        max_backoff_s=retry_table.take("max_backoff", converters.positive_duration, 60.0),
        is_explicit="attempts" in retry_table,
        jitter=retry_table.take("jitter", tables.boolean, True),
    )
    retry_table.finish()
    backend = Backend(
        type=table.take("type", kind, "etcdv3"),
        dial_timeout_s=table.take("dial_timeout", converters.positive_duration, 5.0),
        request_timeout_s=table.take("request_timeout", converters.positive_duration, 10.0),
        serializable=table.take("serializable", tables.boolean, False),
        random_node=table.take("random_node", tables.boolean, True),
        watch_idle_s=table.take("watch_idle", converters.positive_duration, 60.0),
        retry=retry,
    )
    table.finish()
    return backend


def _safety(table: Table) -> Safety:
    safety = Safety(
        error_on_missing_key=table.take("error_on_missing_key", tables.boolean, True),
        refuse_empty=table.take("refuse_empty", tables.boolean, True),
        max_removed_ratio=table.take("max_removed_ratio", converters.ratio, 0.5),
        backups=table.take("backups", tables.integer(1, 1000), 5),
        sensitive_backups=table.take("sensitive_backups", tables.boolean, True),
        accept_cluster=table.take("accept_cluster", tables.boolean, False),
    )
    table.finish()
    return safety


def _credentials(root: Table, instance: str | None) -> Credentials:
    public, secret = converters.credential_path(instance), converters.secret_path(instance)
    credentials = Credentials(
        client_cert=root.take("client_cert", public, None),
        client_key=root.take("client_key", secret, None),
        client_cakeys=root.take("client_cakeys", public, None),
        username=root.take("username", tables.string, None),
        password_file=root.take("password_file", secret, None),
    )
    if (credentials.client_cert is None) != (credentials.client_key is None):
        raise root.error(
            "client_cert and client_key belong together: expected both or neither", "client_cert"
        )
    if (credentials.username is None) != (credentials.password_file is None):
        raise root.error("username and password_file belong together: expected both or neither", "username")
    return credentials


def _srv(root: Table) -> Srv | None:
    domain = root.take("srv_domain", converters.domain, None)
    record = root.take("srv_record", converters.srv_record, None)
    if domain is not None and record is not None:
        raise root.error("srv_domain and srv_record exclude each other: expected one of them", "srv_record")
    if (domain or record) and "nodes" in root:
        raise root.error("nodes and DNS discovery exclude each other: expected nodes or srv_domain", "nodes")
    return srv_of(domain, record) if domain or record else None


def srv_of(domain: str | None, record: str | None) -> Srv:
    """The records of a domain, or one record in full. Raises ValueError."""
    if record:
        record = converters.srv_record(record)
        return Srv(record.split(".", 2)[2], record)
    return Srv(converters.domain(domain))


def _listen(table: Table) -> dict[str, Any]:
    addresses = {
        "listen": table.take("listen", tables.loopback, ""),
        "metrics_listen": table.take("metrics_listen", tables.socket_address, ""),
    }
    table.finish()
    return addresses


def _schema_prefix(table: Table) -> str:
    prefix: str = table.take("prefix", tables.key_path, "")
    table.finish()
    return prefix


def _plugins(table: Table, confdir: str) -> tuple[PluginsConfig, dict[str, dict[str, Any]]]:
    plugins = PluginsConfig(
        dir=table.take("dir", tables.absolute_path, f"{confdir}/plugins.d"),
        disable=table.take("disable", tables.strings, ()),
        strict=table.take("strict", tables.boolean, False),
        tolerates_broken=table.raw.get("strict") is False,
    )
    settings = table.table("config")
    named = {name: dict(settings.table(name).raw) for name in settings.keys()}  # noqa: SIM118 (Table is no dict)
    table.finish()
    return plugins, named
