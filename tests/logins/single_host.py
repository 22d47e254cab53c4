"""A real database, and a host that applies its keys without a store."""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from unittest.mock import patch

from etcd_agent.apply.service.lockout import LockoutGuard
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import ProbeError
from tests import mariadb, mysql, postgres
from tests.limits import REQUEST_S, with_agent_limits
from tests.plugin_support import snapshot_of
from tests.unit.agent.support import write_tree


def start(stack, engine):
    """Return a new server, its keys, and a function that runs statements there."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="etcd-py-rights-")))
    if engine == "postgres":
        postgres.give(folder)
        server = postgres.Cluster(folder, "data")
    else:
        server = (mysql.MySQL if engine == "mysql" else mariadb.MariaDB)(folder / "data")
    stack.callback(server.stop)
    server.start()
    server.execute("CREATE DATABASE app")
    fields = {"engine": engine, "host": "127.0.0.1", "port": server.port, "password": "right"}
    if engine == "postgres":
        return server, fields, lambda text: server.execute(text, dbname="app")
    return server, fields, lambda text: server.execute(f"USE app; {text}")


def applying(stack, folder, template, probe=""):
    """Return a function that applies a database's fields to ``folder``/file, and returns the messages."""
    resource = f"""[resource]\nkeys = ["/databases"]\n[probe]\ntimeout = "{REQUEST_S:g}s"\n{probe}
[plugins.database]
[[template]]\nsrc = "database:{template}"\ndest = "{folder}/file"\nsensitive = true\nmode = "0600"\n"""
    settings = with_agent_limits(f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n')
    write_tree(folder, {"agent.toml": settings, "conf.d/db.toml": resource})
    config = load(str(folder / "agent.toml"))
    stack.enter_context(patch("etcd_agent.daemon.passes.LockoutGuard", lambda *_, **__: LockoutGuard()))
    applier = applier_of(config)
    stack.callback(applier.stop)

    def apply(fields):
        keys = {"/databases/app": json.dumps(fields)}
        try:
            return " ".join(applier.run(config.resources[0], snapshot_of(keys)).findings.warnings)
        except ProbeError as error:
            return str(error)

    return apply
