"""Writes the agent's files, stops confd, and records how to undo both."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from etcd_agent.adopt import sandbox_check, settings_files
from etcd_agent.adopt.confd.installed import Confd, host_assignments
from etcd_agent.adopt.confd.proposal import Proposal, private_path
from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.process import procfs
from etcd_agent.systemd import drop_in
from etcd_fleet.setup import files, host

_STOP_S = 10.0
_KEEP_STOPPED = """\
# etcd-py-agent writes confd's files now. `{command} adopt confd --undo` removes this file.
[Unit]
ConditionPathExists=!{record}
[Service]
# The daemons that reload commands have started must outlast confd.
KillMode=process
"""


@dataclass(frozen=True, slots=True)
class Record:
    """What an undo needs: confd's unit and variables, and the former text of each written file, if any."""

    unit: str
    variables: Mapping[str, str]
    files: Mapping[str, str | None]

    @staticmethod
    def path(place: AgentPlace) -> Path:
        """Return the file of the record. confd's unit does not start while that file exists."""
        return private_path(place, "confd.json")

    @classmethod
    def read(cls, place: AgentPlace) -> Record:
        """Read the record. Raises ConfigError."""
        try:
            return cls(**json.loads(cls.path(place).read_text()))
        except (OSError, ValueError, TypeError) as error:
            raise ConfigError(f"{cls.path(place)}: expected the record of `adopt confd`: {error}") from None


def files_of(proposal: Proposal, confd: Confd) -> dict[str, str]:
    """Return all texts to write, by path. Raises ConfigError if confd cannot be stopped without harm."""
    place, draft = proposal.place, Draft(proposal.place, proposal.agent_text)
    texts = {place.path: proposal.agent_text}
    texts |= {f"{draft.confdir}/{name}": text for name, text in sorted(proposal.files.items())}
    lines = []
    with proposal.loaded() as config:
        for resource in config.resources:
            folders = [sandbox_check.written_folder(each.dest) for each in resource.templates]
            lines += sandbox_check.needed_directives(place, config, resource, folders)
    if proposal.password:
        texts[str(private_path(place, "password"))] = f"{proposal.password}\n"
    if proposal.variables:
        of_host = _host_variables(proposal, confd)
        lines += (f"Environment={name}={value}" for name, value in of_host.items())
        fixed = {name: value for name, value in proposal.variables.items() if name not in of_host}
        escaped = {name: re.sub(r'["\\$`]', r"\\\g<0>", value) for name, value in fixed.items()}
        path = str(private_path(place, "environment"))
        texts[path] = "".join(f'{name}="{value}"\n' for name, value in escaped.items())
        lines.append(f"EnvironmentFile={path}")
    texts[place.drop_in_path(draft.config, "confd")] = drop_in.text_of("files of confd", dict.fromkeys(lines))
    if confd.unit and place.is_packaged:
        if bound := host.unit_property(confd.unit, "BoundBy"):
            raise ConfigError(f"{bound} would stop together with {confd.unit}: remove its BindsTo= first")
        path = f"/etc/systemd/system/{confd.unit}.d/zz-etcd-py-agent.conf"
        texts[path] = _KEEP_STOPPED.format(command=place.command, record=Record.path(place))
    return texts


def _host_variables(proposal: Proposal, confd: Confd) -> dict[str, str]:
    """Return the variables that keep their ``%H``, so that a copy of the files fits another host.

    A reload command gets its variables from the file, which knows no specifiers.
    """
    resources = "\n".join(text for name, text in proposal.files.items() if name.startswith("conf.d/"))
    return {
        name: value
        for name, value in host_assignments(confd.unit).items()
        if proposal.variables.get(name) == value.replace("%H", socket.gethostname()) and name not in resources
    }


def write(proposal: Proposal, confd: Confd, texts: Mapping[str, str]) -> None:
    """Write the record, and then the files. After an interruption, the record allows an undo."""
    former = {path: os.fsdecode(Path(path).read_bytes()) if os.path.exists(path) else None for path in texts}
    place, record = proposal.place, Record(confd.unit, proposal.variables, former)
    files.write(Record.path(place), json.dumps(asdict(record)))
    for path, text in texts.items():
        if Path(path).parent == Record.path(place).parent:
            files.write(Path(path), text)
            continue
        settings_files.write(path, text, ExitStack(), force=True)
        if former[path] is None and not path.endswith(".conf"):
            os.chmod(path, 0o640)  # Templates and commands may have secrets.


def stop_confd(confd: Confd) -> None:
    """Stop confd, but neither the units that need confd nor its daemons. Raises SetupError or ConfigError."""
    if confd.unit:
        host.run("systemctl", "daemon-reload")
        host.run("systemctl", "stop", "--job-mode=ignore-dependencies", confd.unit)
    if confd.pid and procfs.is_alive(confd.pid):  # It has no unit, or is the child of a script.
        with suppress(ProcessLookupError):
            os.kill(confd.pid, signal.SIGTERM)
        deadline = time.monotonic() + _STOP_S
        while procfs.is_alive(confd.pid):
            if time.monotonic() > deadline:
                raise ConfigError(f"confd (pid {confd.pid}) has not ended within {_STOP_S:g} s of SIGTERM")
            time.sleep(0.1)


def undo(
    place: AgentPlace,
    record: Record,
    config: AgentConfig | None,
    on_stopped: Callable[[], None] = lambda: None,
) -> None:
    """Stop the agent, restore its former files, and start confd's unit. Raises SetupError or OSError.

    ``on_stopped`` runs while the agent's login still exists.
    """
    if place.is_packaged:
        host.run("systemctl", "disable", "--now", place.unit)
    on_stopped()
    for path, text in record.files.items():
        if text is None:
            Path(path).unlink(missing_ok=True)
        else:
            Path(path).write_bytes(os.fsencode(text))
    if config is not None:  # A later adoption would take confd's changes for files that need a reload.
        for resource in config.resources:
            shutil.rmtree(Path(config.state_dir, "resources", resource.name), ignore_errors=True)
    Record.path(place).unlink()
    if place.is_packaged:
        host.run("systemctl", "daemon-reload")
        if record.unit:
            host.run("systemctl", "start", record.unit)
