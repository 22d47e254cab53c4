"""What all simulated clients have in common: one call at a time, at a member that changes after errors."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from etcd_server.api.errors import EtcdError, OutcomeUnknown
from etcd_server.api.methods import METHODS
from etcd_server.services.turn.caller import Caller, CallerKind
from tests.member import CALLER
from tests.sim.history import Operation
from tests.sim.process import Process

if TYPE_CHECKING:
    from tests.sim.clients import Clients

WATCH = "/etcdserverpb.Watch/Watch"
ROOT = "root"


def identified(user: str) -> Caller:
    """A client with the certificate of a user."""
    return Caller(CallerKind.CLIENT, certificate_name=user)


class Client:
    """One client: sends one call at a time to the member that it has chosen."""

    def __init__(self, clients: Clients, kind: str, number: int) -> None:
        self.clients = clients
        self.world = clients.world
        self.plan = clients.world.plan
        self.name = f"{kind} {number}"
        self.client_id = len(clients.history.operations) + number
        self.draw = clients.world.source(self.name)
        self.host = self.draw.choice(clients.hosts)
        self.caller = identified(ROOT) if self.plan.has_users else CALLER
        self._under_way = 0

    def act(self) -> None:
        """Start the next action, or continue after a response."""
        raise NotImplementedError

    @property
    def is_busy(self) -> bool:
        return self._under_way > 0

    def elsewhere(self) -> None:
        """Choose another member."""
        self.host = self.draw.choice(self.clients.hosts)

    def call(self, path: str, request: Any, then: Callable[[Operation], None]) -> None:
        """Send a call. `then` is called once: with a response, an error, or after a timeout."""
        process = self.host.process
        operation = Operation(
            self.client_id, path, request, self.world.now, user=self.caller.certificate_name or ""
        )
        if process is None:
            self.elsewhere()
            self.world.after(0.05, then, operation)
            return
        operation.member = (self.host.number, self.host.lives)
        self._under_way += 1
        call_id = self.clients.number()
        waiting = True

        def told(answer: bytes | EtcdError | None) -> None:
            nonlocal waiting
            if not waiting:
                return
            waiting, self._under_way = False, 0
            self._take(operation, answer)
            then(operation)

        def give_up() -> None:
            if waiting:
                self.world.counts["client gave up"] += 1
                process.cancel(call_id)
                told(None)

        self.record(operation)
        self.world.after(
            self.draw.uniform(0.0001, 0.003), _arrive, process, call_id, path, request, told, self.caller
        )
        self.world.after(self.draw.uniform(0.5, 5), give_up)

    def record(self, operation: Operation) -> None:
        """Add a call to the history that is checked."""
        self.clients.history.operations.append(operation)

    def succeeded(self, operation: Operation, answer: bytes) -> None:
        """Take the response of a call."""
        operation.response = METHODS[operation.path].response.FromString(answer)
        revision = operation.response.header.revision
        self.clients.highest_revision = max(self.clients.highest_revision, revision)
        self.world.counts["operation succeeded"] += 1

    def _take(self, operation: Operation, answer: bytes | EtcdError | None) -> None:
        counts = self.world.counts
        if isinstance(answer, bytes):
            operation.completed_s = self.world.now
            self.succeeded(operation, answer)
            return
        if answer is None or isinstance(answer, OutcomeUnknown):
            counts["outcome unknown"] += 1
        else:
            counts["operation refused"] += 1
            operation.completed_s = self.world.now
        operation.error = answer
        if self.draw.random() < 0.7:
            self.elsewhere()


def _arrive(
    process: Process, call_id: int, path: str, request: Any, told: Callable[[Any], None], caller: Caller
) -> None:
    if process.host.process is process:
        process.call(call_id, path, request, told, caller)
    else:
        told(None)
