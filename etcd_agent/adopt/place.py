"""Which agent of the host is configured: its agent.toml, its unit and its command line."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass

from etcd_agent.config.agent_file import instance_path
from etcd_agent.model.settings import AgentConfig

_UNITS = "/etc/systemd/system"


@dataclass(frozen=True, slots=True)
class AgentPlace:
    """The agent that is configured: its agent.toml, and its name among the agents of the host."""

    path: str
    instance: str | None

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
