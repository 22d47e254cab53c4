"""The running agent's interfaces: its HTTP endpoints, and the control socket for orders."""

from __future__ import annotations

import json
import queue
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Protocol

from etcd_agent.daemon.control_client import CONTROL
from etcd_agent.daemon.http import Listener, Page
from etcd_agent.daemon.status import AgentStatus, summary
from etcd_agent.errors import AgentError, ConfigError
from etcd_agent.model.settings import AgentConfig

if TYPE_CHECKING:
    from etcd_agent.daemon.metrics import Metrics

# An order takes as long as an apply; the caller has its own limit.
_ORDER_LIMIT_S = 3600.0


@dataclass(slots=True)
class Order:
    """An operator's order for the running agent: ``kind`` is apply, rollback, reload or accept-cluster."""

    kind: str
    name: str = ""
    force: bool = False
    number: int | None = None
    answer: queue.SimpleQueue[Mapping[str, Any]] = field(default_factory=queue.SimpleQueue)

    def refuse(self, reason: str) -> None:
        self.answer.put({"error": reason, "exit_status": 1})


class RunningAgent(Protocol):
    """The part of the agent that the handlers use. Safe from any thread."""

    @property
    def healthy(self) -> bool: ...

    def status(self) -> AgentStatus: ...

    def give(self, order: Order) -> None: ...


class Endpoints:
    """The HTTP endpoints and the control socket. Owned by the main loop.

    The handlers run in the listeners' threads; they only read the agent's state, or give it orders.
    """

    def __init__(self, agent: RunningAgent) -> None:
        self._agent = agent
        self._pages: dict[tuple[str, str], Listener] = {}
        """By setting and address."""
        self._control: Listener | None = None

    def open(self, config: AgentConfig, metrics: Metrics | None) -> None:
        """Open the control socket and the HTTP endpoints.

        Raises ConfigError if an address cannot be listened on.
        """
        self.open_control(config)
        self.change(config, metrics)

    def open_control(self, config: AgentConfig) -> None:
        """Listen on the control socket; again if the state directory has changed. Raises ConfigError."""
        if self._control is not None:
            self._control.close()
            self._control = None
        self._control = Listener(
            f"unix:{config.state_dir}/{CONTROL}",
            self._answers(),
            {
                "/apply": self._apply,
                "/rollback": self._roll_back,
                "/accept-cluster": self._accept_cluster,
                "/reload": lambda arguments: self._order(kind="reload"),
            },
        )

    def change(self, config: AgentConfig, metrics: Metrics | None) -> None:
        """Listen on the addresses of another configuration. Raises ConfigError; the old addresses
        then stay open.
        """
        answers = self._answers(metrics)
        wanted = {
            ("listen", config.listen): answers,
            ("metrics_listen", config.metrics_listen): {"/metrics": answers["/metrics"]},
        }
        opened = {}
        with ExitStack() as undo:
            for (setting, address), pages in wanted.items():
                if address and (setting, address) not in self._pages:
                    opened[setting, address] = Listener(address, pages, setting=setting)
                    undo.callback(opened[setting, address].close)
            undo.pop_all()
        for former in self._pages.keys() - wanted.keys():
            self._pages.pop(former).close()
        self._pages |= opened

    def close(self) -> None:
        for listener in (*self._pages.values(), self._control):
            if listener is not None:
                listener.close()

    def _answers(self, metrics: Metrics | None = None) -> Mapping[str, Any]:
        return {
            "/metrics": lambda: self._metrics_page(metrics),
            "/healthz": self._healthz,
            "/readyz": self._readyz,
            "/status": lambda: Page(
                json.dumps(asdict(self._agent.status()), indent=1).encode() + b"\n",
                content_type="application/json",
            ),
        }

    def _metrics_page(self, metrics: Metrics | None) -> Page:
        if metrics is None:
            return Page(b"the metrics are served on the addresses of [http]\n", HTTPStatus.NOT_FOUND)
        return Page(metrics.page(self._agent.status()), content_type=metrics.content_type)

    def _healthz(self) -> Page:
        """Liveness: the main loop runs, and no pass is far beyond its own limits."""
        return Page(b"ok\n") if self._agent.healthy else Page(b"stuck\n", HTTPStatus.SERVICE_UNAVAILABLE)

    def _readyz(self) -> Page:
        """Readiness: every resource is applied and the store answers. The body names the first problem."""
        status = self._agent.status()
        good = status.ready and not status.degraded
        code = HTTPStatus.OK if good else HTTPStatus.SERVICE_UNAVAILABLE
        return Page(f"{summary(status)}\n".encode(), code)

    def _apply(self, arguments: Mapping[str, str]) -> Mapping[str, Any]:
        return self._order(kind="apply", name=_resource(arguments), force=arguments.get("force") == "1")

    def _roll_back(self, arguments: Mapping[str, str]) -> Mapping[str, Any]:
        number = arguments.get("to", "")
        if number and not number.isdigit():
            raise ConfigError(f"to: expected the number of a generation, not {number!r}")
        return self._order(kind="rollback", name=_resource(arguments), number=int(number) if number else None)

    def _accept_cluster(self, arguments: Mapping[str, str]) -> Mapping[str, Any]:
        return self._order(kind="accept-cluster")

    def _order(self, **fields: Any) -> Mapping[str, Any]:
        order = Order(**fields)
        self._agent.give(order)
        try:
            return order.answer.get(timeout=_ORDER_LIMIT_S)
        except queue.Empty:
            raise AgentError("the order is still being carried out") from None


def _resource(arguments: Mapping[str, str]) -> str:
    name = arguments.get("resource", "")
    if not name:
        raise ConfigError("resource is missing")
    return name
