"""The checks of the v2 API: a plain model applies each entry, and the clients' calls are compared with it.

Each response has the index of the tree, and each index belongs to one state. So linearizability needs no
search. A history is linearizable if each call has the outcome that the model has at its index, no call takes
effect twice, and each call sees all changes that were made before it was sent.

A node must not expire before its time on the clock of some member. That it does expire is a condition for the
end of a run (`run.py`).
"""

from __future__ import annotations

import json
from bisect import bisect_left
from collections.abc import Sequence
from math import inf

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from tests.properties.v2_model import FIRST_INDEX, SECOND_NS, Model, has_file_above, listed, shown
from tests.sim.history import Operation, commands
from tests.sim.invariants import Record
from tests.sim.node import Cluster, Host
from tests.sim.world import Violation, World


class V2Ledger:
    """The model after the entries that some member has applied. Every method raises Violation."""

    def __init__(self, world: World, cluster: Cluster) -> None:
        self.model = Model()
        self._world = world
        self._cluster = cluster
        self._operations: dict[int, Operation] = {}
        """By the time in their request, as is the next one."""
        self._outcomes: dict[int, tuple[int, int, bytes]] = {}
        self._changed_s: list[float] = []
        """When each change of the model was first applied."""

    def sent(self, operation: Operation) -> None:
        """Note a call of a client."""
        self._operations[operation.request.time_ns] = operation

    def applied(self, record: Record) -> None:
        """Handle an entry that a member has applied as the first one."""
        for _, position, kind, request in commands([record]):
            outcome = record.outcomes[position]
            if kind == "v2" and not isinstance(outcome, EtcdError):
                self._apply(request, outcome[0], V2Response.FromString(outcome[1]))

    def _apply(self, request: V2Request, index: int, response: V2Response) -> None:
        model, before = self.model, len(self.model.changes)
        status = model.apply(request)
        changes = model.changes[before:]
        self._changed_s += [self._world.now] * len(changes)
        self._world.counts.update(f"v2 {change.action}" for change in changes)
        self._world.counts["v2 condition failed"] += status == 412
        what = " ".join(f"{request} -> {index}, {response}".split())
        if (response.status, index) != (status, model.index):
            raise Violation("v2 replay", f"{what}, the model says {status} at {model.index}")
        if request.method == V2Request.EXPIRE:
            latest_s = max(host.unix_time_s() for host in self._cluster.all_hosts.values())
            if request.time_ns > latest_s * SECOND_NS:
                raise Violation("v2 expired early", f"{what}, but no clock is beyond {latest_s}")
            return
        if changes and not changes[0].is_told_by(json.loads(response.body)):
            raise Violation("v2 replay", f"{what}, the model says {changes[0]}")
        operation = self._operations.get(request.time_ns)
        if operation is None or operation.request != request or request.time_ns in self._outcomes:
            raise Violation("v2 linearizable", f"{what}: no client has sent it, or not so often")
        self._outcomes[request.time_ns] = (index, response.status, response.body)

    def check(self, hosts: Sequence[Host]) -> None:
        """The checks of a finished run, in which the members have applied all entries."""
        for operation in self._operations.values():
            request, response = operation.request, operation.response
            outcome = self._outcomes.get(request.time_ns)
            if response is None:
                if outcome is not None and operation.completed_s < inf:
                    raise Violation("v2 linearizable", f"{operation} was refused, but is in the log")
                continue
            index = response.header.revision
            if request.method == V2Request.GET:
                self._check_read(request, index, response)
            elif outcome != (index, response.status, response.body):
                raise Violation("v2 linearizable", f"{operation}, the log says {outcome}")
            known = FIRST_INDEX + bisect_left(self._changed_s, operation.invoked_s)
            if index < known and (request.quorum or request.method != V2Request.GET):
                raise Violation("v2 linearizable", f"{operation} began after the change {known}")
            self._world.counts["v2 operation checked"] += 1
        everything = V2Request(recursive=True)
        for host in hosts:
            assert host.process is not None
            host.process.machine.reader.limit_reads(inf)
            index, fields = host.process.machine.reader.read_v2(everything)
            if index != self.model.index:
                raise Violation("v2 state", f"{host.name} is at {index}, the log at {self.model.index}")
            self._check_read(everything, index, V2Response.FromString(fields))

    def _check_read(self, request: V2Request, index: int, response: V2Response) -> None:
        """A recursive GET shows the state of its index."""
        state, path = self.model.states.get(index), request.path
        if state is None:
            raise Violation("v2 reads", f"no index {index} was ever there")
        status = 200 if path in state or not path else 400 if has_file_above(state, path) else 404
        expected = status, shown(state, path, request.time_ns)
        found = response.status, listed(json.loads(response.body).get("node", {}))
        if found != expected:
            raise Violation("v2 reads", f"GET {path} at {index}: {found}, the log says {expected}")
