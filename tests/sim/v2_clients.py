"""Clients of the v2 API: writers with conditions and TTLs, readers, and watchers.

A request gets its times from the clock of the member that receives it, as in `transport/http/v2/keys.py`.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from etcd_server.services.rpc.v2.keys import KEYS, WATCH
from tests.properties.v2_model import FIRST_INDEX, SECOND_NS, Change
from tests.sim.client import Client
from tests.sim.history import Operation
from tests.sim.process import Process, Stream
from tests.sim.world import Violation

if TYPE_CHECKING:
    from tests.sim.clients import Clients

WRITERS, WATCHERS = 3, 3
FILES = ("/a", "/b", "/d/a", "/d/e/a")
DIRECTORIES = ("/d", "/d/e", "/queue")


class V2Writer(Client):
    """Reads and changes a few nodes. Its conditions are what it saw last, so others often come first."""

    def __init__(self, clients: Clients, number: int) -> None:
        super().__init__(clients, "v2 writer", number)
        self.client_id = 700 + number
        self._seen: dict[str, tuple[str, int]] = {}
        """By path: value and modified index."""

    def act(self) -> None:
        if self.clients.is_asking:
            request = self._request()
            # No two requests are equal, so that the ledger can tell whose an entry is.
            request.time_ns = int(self.host.unix_time_s() * 1000) * 10**6 + self.clients.number()
            if request.method in (V2Request.PUT, V2Request.POST) and (
                request.refresh or self.draw.random() < 0.3
            ):
                request.expires_ns = request.time_ns + self.draw.choice([1, 2, 5]) * SECOND_NS
            self.call(KEYS, request, self._done)

    def _request(self) -> V2Request:
        draw = self.draw
        file, directory = draw.choice(FILES), draw.choice(DIRECTORIES)
        value = self.clients.value().decode()
        seen_value, seen_index = self._seen.get(file, ("none", 1))
        condition: dict[str, Any] = draw.choice([{"prev_value": seen_value}, {"prev_index": seen_index}])
        put, delete = {"method": V2Request.PUT, "path": file}, {"method": V2Request.DELETE}
        kinds: list[tuple[int, dict[str, Any]]] = [
            (5, {"path": draw.choice([file, file, directory, ""]), "recursive": True, "quorum": True}),
            (1, {"path": draw.choice([file, ""]), "recursive": True}),
            (4, {**put, "value": value}),
            (5, {**put, "value": value, **condition}),
            (2, {**put, "value": value, "prev_exist": draw.random() < 0.5}),
            (1, {**put, "refresh": True, "prev_exist": True}),
            (1, {**put, "path": directory, "dir": True, "prev_exist": False}),
            (1, {"method": V2Request.POST, "path": draw.choice([directory, file]), "value": value}),
            (1, {**delete, "path": file, **condition}),
            (1, {**delete, "path": draw.choice([file, directory]), "dir": True, "recursive": True}),
        ]
        [fields] = draw.choices([fields for _, fields in kinds], [weight for weight, _ in kinds])
        return V2Request(**fields)

    def record(self, operation: Operation) -> None:
        self.clients.v2.sent(operation)

    def succeeded(self, operation: Operation, answer: bytes) -> None:
        operation.response = V2Response.FromString(answer)

    def _done(self, operation: Operation) -> None:
        if operation.succeeded:
            node = json.loads(operation.response.body).get("node", {})
            if "value" in node:
                self._seen[node["key"]] = (node["value"], node["modifiedIndex"])
        self.world.after(self.draw.expovariate(1 / self.plan.think_s), self.act)


class V2Watcher(Client):
    """Follows a path with streams or single events, at changing members, and sometimes reads slowly.

    It must get exactly the changes of the ledger that concern it, in their order.
    """

    def __init__(self, clients: Clients, number: int) -> None:
        super().__init__(clients, "v2 watcher", number)
        self._path = self.draw.choice((*FILES, *DIRECTORIES)) if number else ""
        self._is_recursive = self._path not in FILES
        self._seen_index = FIRST_INDEX
        self._stream_id = 0

    @property
    def is_busy(self) -> bool:
        return self._next_change() is not None

    def _next_change(self) -> Change | None:
        later = self.clients.v2.model.changes[self._seen_index - FIRST_INDEX :]
        return next(
            (each for each in later if each.concerns(self._path, is_recursive=self._is_recursive)), None
        )

    def act(self) -> None:
        process = self.host.process
        if process is None:
            self._open_elsewhere()
            return
        stream_id = self._stream_id = self.clients.number()
        request = V2Request(path=self._path, recursive=self._is_recursive, wait_index=self._seen_index + 1)
        request.stream = self.draw.random() < 0.5

        def heard(message: bytes) -> None:
            if self._stream_id == stream_id:
                self._heard(V2Response.FromString(message))

        def ended(error: EtcdError | None) -> None:
            if self._stream_id == stream_id:
                self._stream_id = 0
                self.world.after(0.01, self.act)

        process.open_stream(stream_id, WATCH, Stream(heard, ended), self.caller)
        process.say(stream_id, request)
        self.world.after(self.draw.expovariate(1 / 8), self._interfere, process, stream_id)

    def _open_elsewhere(self) -> None:
        self._stream_id = 0
        self.elsewhere()
        self.world.after(0.1, self.act)

    def _heard(self, response: V2Response) -> None:
        if not response.body:
            return  # The watch has begun.
        expected = self._next_change()
        if response.status != 200 or expected is None or not expected.is_told_by(json.loads(response.body)):
            raise Violation("v2 watch", f"{self.name} expects {expected}, and gets {response.body[:200]!r}")
        self._seen_index = expected.number
        self.world.counts["v2 event"] += 1

    def _interfere(self, process: Process, stream_id: int) -> None:
        if self._stream_id != stream_id or not self.clients.is_asking:
            return
        if self.draw.random() < 0.3:
            process.cancel(stream_id)
            self._open_elsewhere()
            return
        pause_s = self.draw.uniform(0.1, 3)
        process.set_slow(stream_id, slow=True)
        self.world.after(pause_s, lambda: process.set_slow(stream_id, slow=False))
        self.world.after(pause_s + self.draw.expovariate(1 / 8), self._interfere, process, stream_id)
