"""What ``init`` and ``adopt`` share: the options for agent.toml, drop-ins, and writes that can be undone."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from etcd_agent.cli.samples import with_settings
from etcd_agent.cli.support import common
from etcd_agent.cli.terminal import echo
from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import instance_path
from etcd_agent.errors import ConfigError, FilesError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.selinux import labels
from etcd_common.display.streams import styled

_UNITS = "/etc/systemd/system"
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""Folders that the unit does not see, because of ProtectHome= and PrivateTmp=."""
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
EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=str)


@dataclass(frozen=True, slots=True)
class Place:
    """The agent that is configured: its agent.toml, and its name among the agents of the host."""

    path: str
    instance: str | None

    @classmethod
    def of(cls, context: click.Context) -> Place:
        instance = common(context, "instance")
        return cls(os.path.abspath(common(context, "path") or instance_path(instance)), instance)

    @property
    def is_packaged(self) -> bool:
        """Whether the unit of the package reads this file."""
        return self.path == instance_path(self.instance)

    @property
    def unit(self) -> str:
        return "etcd-py-agent" if self.instance is None else f"etcd-py-agent@{self.instance}"

    @property
    def command(self) -> str:
        """The start of a command line for this agent."""
        config = () if self.is_packaged else ("--config", self.path)
        return shlex.join(
            ["etcd-py-agent", *config, *(("--instance", self.instance) if self.instance else ())]
        )

    def drop_in_path(self, config: AgentConfig, name: str) -> str:
        return f"{_UNITS if self.is_packaged else config.confdir}/{self.unit}.service.d/{name}.conf"

    def start_commands(self) -> Iterator[str]:
        """Lines for a shell that start the agent with its new files."""
        if self.is_packaged:
            yield f"systemctl daemon-reload && systemctl enable {self.unit} && systemctl restart {self.unit}"
            yield f"{self.command} status"
        else:
            yield f"{self.command} run"


def checked(convert: Callable[[Any], Any]) -> Callable[[str], Any]:
    """A converter of settings as the type of an option or of an answer."""

    def check(text: str) -> Any:
        try:
            return convert(text)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None

    return check


def members(text: str) -> list[str]:
    return list(converters.endpoints(text.split(",")))


def key_prefix(text: str) -> str:
    if not text.isprintable() or "=" in text or not tables.key_path(text):
        raise ValueError(f'expected a key such as "/app", not {text!r}')
    return tables.key_path(text)


def agent_options(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options that ``agent_file`` reads."""
    options = (
        click.option("--store", type=checked(members), metavar="URL[,URL]", help="the members of the store"),
        click.option(
            "--cacert",
            type=EXISTING_FILE,
            help="for https: the CAs that signed the members' certificates",
        ),
        click.option("--cert", type=EXISTING_FILE, help="for https: this agent's certificate"),
        click.option("--key", type=EXISTING_FILE, help="its key, with mode 0600"),
        click.option("--username", metavar="NAME", help="a user of the store"),
        click.option("--password-file", type=EXISTING_FILE, help="its password, with mode 0600"),
        click.option(
            "--report", is_flag=True, default=None, help="report this host's state to the store, for `fleet`"
        ),
        click.option(
            "--group", metavar="NAME", help="the rollout group: its hosts change one after the other"
        ),
        click.option(
            "--listen", metavar="ADDRESS", help="serve /metrics and /status, for example on 127.0.0.1:9479"
        ),
        click.option(
            "--metrics-listen", metavar="ADDRESS", help="serve /metrics to other hosts, as on 0.0.0.0:9480"
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


def dns_options(context: click.Context) -> dict[str, str | None]:
    return {name: common(context, name) for name in ("srv_domain", "srv_record")}


def agent_file(place: Place, options: Mapping[str, Any], dns: Mapping[str, str | None]) -> str:
    """The text of agent.toml: the present one with the options, or a new one."""
    settings: dict[str, Any] = {}
    if options["store"] or any(dns.values()):
        settings = {"nodes": options["store"], **dns}
    for option, setting in _SETTINGS.items():
        if (value := options[option]) is not None:
            settings[setting] = os.path.abspath(value) if option in _PATHS else value
    # The errors of read_toml name the line.
    present = tables.read_toml(place.path).table("rollout").raw if os.path.exists(place.path) else None
    if options["group"] and "pause_templates" not in (present or {}):
        settings["rollout.pause_templates"] = True  # false by default only for the hosts of earlier releases
    if present is not None:
        return with_settings(tables.read_text(place.path), settings, place.path)
    if not place.is_packaged:
        settings["state_dir"] = f"{os.path.dirname(place.path)}/state"
    return with_settings(_AGENT_FILE, settings, place.path)


def warn_of_hidden(place: Place, config: AgentConfig, paths: Iterable[str]) -> None:
    """Warn of these files, and of the credentials, if they work on the command line but not in the unit."""
    known = config.credentials
    credentials = (known.client_cakeys, known.client_cert, known.client_key, known.password_file)
    for path in (*credentials, *paths) if place.is_packaged else ():
        if path and any(map(Path(path).is_relative_to, _HIDDEN)):
            warning = f"warning: {place.unit}.service cannot see {path}: move it to /etc or /srv"
            echo(styled(warning, fg="yellow"), err=True)


def drop_in(name: str, folders: Iterable[str], directives: Iterable[str] = ()) -> str:
    """The drop-in that lets the agent's unit write in these folders."""
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%"})
    lines = [
        f"# For the resource {name}. The agent's unit can only write to the folders that it names.",
        "# A file is replaced by renaming, so its folder is named, not the file.",
        "[Service]",
        *(f'ReadWritePaths="-{folder.translate(escapes)}"' for folder in folders),
        *directives,
    ]
    return "\n".join(lines) + "\n"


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


def make_folder(folder: Path, undo: ExitStack) -> bool:
    """Create a folder and those above it. False if it exists."""
    try:
        if folder.is_dir():
            return False
        make_folder(folder.parent, undo)
        folder.mkdir(0o755)
    except OSError as error:
        raise FilesError(_unwritable(str(folder), error)) from error
    undo.callback(folder.rmdir)
    labels.label_new(str(folder), os.path.realpath(folder))
    return True


def _unwritable(path: str, error: OSError) -> str:
    hint = "; run as root, or choose other places with --config and --target"
    return f"{path}: cannot be written: {error.strerror}{hint if isinstance(error, PermissionError) else ''}"
