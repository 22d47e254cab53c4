"""Opens the audit log of a member."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

from etcd_server.config.settings import Config, ConfigError
from etcd_server.runtime.audit.trail import AuditTrail, Level, log_refusals
from etcd_server.runtime.audit.writer import AuditWriter, open_output
from etcd_server.runtime.reports import Post
from etcd_server.services.member.engine import Engine
from etcd_server.storage.directory.ownership import explained
from etcd_server.transport.metrics.tables.storage import AuditMetrics

log = logging.getLogger("etcd_server")

CLOSE_LIMIT_S = 5.0


class Audit(NamedTuple):
    """The parts of a member's audit log.

    trail: for the main loop. tail: returns the latest lines; None without an audit log.
    """

    trail: AuditTrail
    metrics: Callable[[], AuditMetrics]
    tail: Callable[[], bytes] | None = None


def open_audit(config: Config, engine: Engine, post: Post, stack: ExitStack) -> Audit:
    """`stack` closes the file at the end.

    Raises ConfigError when the file cannot be opened.
    """

    def has_users() -> bool:
        return engine.machine.auth.enabled or engine.machine.v2.users.enabled

    if not config.audit_log:
        trail = AuditTrail(Level.NONE, has_users, engine.access.user_of, log_refusals())
        return Audit(trail, lambda: AuditMetrics(audit_lines=0, audit_dropped=0))
    try:
        output = open_output(config.audit_log)
    except OSError as error:
        raise ConfigError(
            f"--audit-log: cannot open {config.audit_log}: {explained(error, config.audit_log)}"
        ) from error

    def failed(error: OSError) -> None:
        log.error("cannot write the audit log", exc_info=error)

    writer = AuditWriter(output, failed, post)
    stack.callback(writer.close, CLOSE_LIMIT_S)
    trail = AuditTrail(Level(config.audit_level), has_users, engine.access.user_of, writer.write)
    return Audit(trail, writer.metrics, output.tail)
