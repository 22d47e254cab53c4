"""`etcd-py inside-unit`: the checks of `checks.py` that run as the member would. It writes nothing.

It prints its answer as one line of JSON, which has only "problem" if there is one.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

from etcd_server.config.settings import Config, ConfigError, load, parse_command_line
from etcd_server.runtime.audit.writer import JOURNAL
from etcd_server.runtime.logs import is_file_output
from etcd_server.startup.assembly import read_key
from etcd_server.startup.token_keys import signed_tokens
from etcd_server.storage.encryption import check_key, use_key
from etcd_server.storage.errors import StorageError
from etcd_server.storage.sql import query

_QUERY_S = 60.0


def run(question: str) -> int:
    """Answer the question "data", "first-start" or "restart"; returns the exit status."""
    try:
        config = load(parse_command_line([]), os.environ).config
        answer = _read_data(config) if question == "data" else _try_start(config, question == "restart")
    except (ConfigError, StorageError) as error:
        answer = {"problem": str(error)}
    print(json.dumps(answer))
    return 0


def _read_data(config: Config) -> dict[str, Any]:
    """Return the number of members and the alarms. Raises StorageError, also if the key does not fit."""
    state, key = os.path.join(config.data_dir, "state.db"), read_key(config.data_key_file)
    check_key(config.data_dir, [state], key)
    use_key([config.data_dir], key)
    with query(state, "SELECT member FROM members", _QUERY_S) as rows:
        members = len(list(rows))
    with query(state, "SELECT DISTINCT alarm FROM alarms", _QUERY_S) as rows:
        return {"members": members, "alarms": [row[0] for row in rows]}


def _try_start(config: Config, has_data: bool) -> dict[str, Any]:
    """Check the files that the settings name, and answer `check_start`. Raises as a start would."""
    read_key(config.data_key_file)
    read_key(config.archive_key_file)
    signed_tokens(config.auth_token)
    for path in filter(None, (config.client_tls.crl_file, config.peer_tls.crl_file)):
        if not os.access(path, os.R_OK):
            raise ConfigError(f"the revocation list {path} is missing, or etcd-py.service cannot read it")
    logs = [output for output in config.log_outputs if is_file_output(output)]
    if config.audit_log not in ("", JOURNAL):
        logs.append(config.audit_log)
    for log in logs:
        _check_writable(Path(log) if os.path.exists(log) else Path(log).absolute().parent)
    if config.wal_dir:
        _check_writable(_nearest(config.wal_dir))
    # `setup` gives existing data to the server, so only their file system counts.
    if not has_data or os.statvfs(config.data_dir).f_flag & os.ST_RDONLY:
        _check_writable(_nearest(config.data_dir))
    return {
        "listen_urls": [*config.listen_client_urls, *config.listen_peer_urls, *config.listen_metrics_urls],
        "has_plain_data": not config.data_key_file,
        "has_plain_archive": bool(config.archive_dir) and not config.archive_key_file,
    }


def _nearest(folder: str) -> Path:
    """Return the folder, or the one in which the member would begin to create it."""
    path = Path(folder).absolute()
    return next(each for each in (path, *path.parents) if os.path.lexists(each))


def _check_writable(path: Path) -> None:
    """Raise ConfigError unless this process may change the file, or create files in the folder."""
    if not os.access(path, os.W_OK):
        raise ConfigError(
            f"etcd-py.service cannot write to {path}: expected it to exist, to belong to the user etcd-py, "
            "and to be in the unit's ReadWritePaths="
        )
