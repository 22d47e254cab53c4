"""The agent's own files: the text of agent.toml, and writes that can be undone."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from etcd_agent.adopt.place import AgentPlace
from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import ConfigError, FilesError
from etcd_agent.selinux import labels

LOCAL_STORE = "http://127.0.0.1:2379"
_AGENT_FILE = f"""\
#:schema /usr/share/etcd-py-agent/schemas/agent.json
# Settings of etcd-py-agent; etcd-py-agent.toml(5) explains all of them.

# The members of the store.
nodes = ["{LOCAL_STORE}"]

# For https: the trusted CAs, and this agent's certificate and key.
#client_cakeys = "ca.crt"
#client_cert = "agent.crt"
#client_key = "agent.key"

# Manifests, old generations of files, and the status.
#state_dir = "/var/lib/etcd-py-agent"
"""
_SETTINGS = {
    "cacert": "client_cakeys",
    "cert": "client_cert",
    "key": "client_key",
    "username": "username",
    "password_file": "password_file",
    "report": "report.enabled",
    "group": "rollout.group",
    "listen": "http.listen",
    "metrics_listen": "http.metrics_listen",
}
"""Option: the setting of agent.toml that gets its value."""
_PATHS = ("cacert", "cert", "key", "password_file")


def agent_file(
    place: AgentPlace,
    options: Mapping[str, Any],
    dns: Mapping[str, str | None],
    *,
    defaults: Mapping[str, Any] | None = None,
) -> str:
    """The text of agent.toml: the present one with the ``defaults`` and the options, or a new one."""
    settings = dict(defaults or {})
    if options["store"] or any(dns.values()):
        settings |= {"nodes": options["store"], **dns}
    for option, setting in _SETTINGS.items():
        if (value := options[option]) is not None:
            settings[setting] = os.path.abspath(value) if option in _PATHS else value
    if os.path.exists(place.path):
        tables.read_toml(place.path)  # Its errors name the line.
        return with_settings(tables.read_text(place.path), settings, place.path)
    if not place.is_packaged:
        settings["state_dir"] = f"{os.path.dirname(place.path)}/state"
    return with_settings(_AGENT_FILE, settings, place.path)


def would_change(path: str, text: str) -> bool:
    """Whether the file is missing or has another text."""
    state = FileSystem().read(path)
    return state is None or state.content != os.fsencode(text)


def write(path: str, text: str, undo: ExitStack, *, force: bool) -> str:
    """Write a file, and add its restoration to ``undo``. Returns a line that says what was done."""
    file, content = Path(path), os.fsencode(text)
    try:
        before = file.read_bytes() if file.exists() else None
        if before == content:
            return f"unchanged  {path}"
        if before is None:
            make_folder(file.parent, undo)
            file.touch(0o644)
            undo.callback(file.unlink)
            labels.label_new(path, os.path.realpath(path))
        elif not force:
            raise ConfigError(
                f"{path} exists and differs: choose another --name, or overwrite it with --force"
            )
        file.write_bytes(content)
    except OSError as error:
        raise FilesError(_unwritable(path, error)) from error
    if before is not None:
        undo.callback(file.write_bytes, before)
    return f"{'created' if before is None else 'changed':11s}{path}"


def make_folder(folder: Path, undo: ExitStack, mode: int = 0o755) -> bool:
    """Create a folder and those above it, whatever the umask is. False if it exists."""
    try:
        if folder.is_dir():
            return False
        make_folder(folder.parent, undo, mode)
        umask = os.umask(0)  # chmod would clear an inherited set-group-id bit
        try:
            folder.mkdir(mode)
        finally:
            os.umask(umask)
    except OSError as error:
        if isinstance(error, FileExistsError) and folder.is_dir():  # another command was faster
            return False
        raise FilesError(_unwritable(str(folder), error)) from error
    undo.callback(folder.rmdir)
    labels.label_new(str(folder), os.path.realpath(folder))
    return True


def _unwritable(path: str, error: OSError) -> str:
    hint = "; run as root, or choose other places with --config and --target"
    return f"{path}: cannot be written: {error.strerror}{hint if isinstance(error, PermissionError) else ''}"
