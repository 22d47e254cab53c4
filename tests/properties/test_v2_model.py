"""The store of the v2 API against a plain model: a dict of paths."""

from __future__ import annotations

import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from tests.properties.v2_model import SECOND_NS, Model, listed, shown
from tests.unit.machine.machines import Lab

START_S = 1_800_000_000


def request(
    model: Model, kind: str, path: str, value: str, condition: int, ttl_s: int, now_s: int
) -> V2Request:
    """A step as a request. condition: for `swap` and `take`, by how much the expected index is wrong."""
    fields: dict[str, Any] = {"path": path, "time_ns": now_s * SECOND_NS}
    if ttl_s and kind not in ("expire", "take", "rmdir", "tree"):
        fields["expires_ns"] = (now_s + ttl_s) * SECOND_NS
    present = model.nodes.get(path)
    expected = (present.modified if present else 1) + condition
    match kind:
        case "expire":
            return V2Request(method=V2Request.EXPIRE, limit=1000, **fields)
        case "append":
            return V2Request(method=V2Request.POST, value=value, **fields)
        case "set":
            return V2Request(method=V2Request.PUT, value=value, **fields)
        case "create" | "mkdir":
            is_directory = kind == "mkdir"
            return V2Request(method=V2Request.PUT, value=value, dir=is_directory, prev_exist=False, **fields)
        case "swap":
            return V2Request(method=V2Request.PUT, value=value, prev_index=expected, **fields)
        case "update":
            return V2Request(method=V2Request.PUT, value=value, prev_exist=True, **fields)
        case "swap value":
            return V2Request(method=V2Request.PUT, value=value, prev_value="1", **fields)
        case "take":
            return V2Request(method=V2Request.DELETE, prev_index=expected, **fields)
        case _:
            return V2Request(method=V2Request.DELETE, dir=True, recursive=kind == "tree", **fields)


WRITES = ("set", "set", "create", "append", "mkdir", "update", "swap", "swap value")
NAMES = st.sampled_from(["a", "b", "a0", "é"])
PATHS = st.lists(NAMES, min_size=1, max_size=3).map(lambda parts: "/" + "/".join(parts))
STEPS = st.tuples(
    st.sampled_from([*WRITES, "take", "rmdir", "tree", "expire"]),
    PATHS,
    st.sampled_from(["", "1", "x\n<"]),
    st.sampled_from([0, 0, 1]),
    st.sampled_from([0, 0, 1, 5]),
    st.integers(0, 2),
)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(STEPS, max_size=40))
def test_the_store_is_like_the_model(steps: list[tuple[str, str, str, int, int, int]]) -> None:
    with TemporaryDirectory() as folder:
        lab, model, now_s = Lab(Path(folder)), Model(), START_S
        try:
            for kind, path, value, condition, ttl_s, pause_s in steps:
                now_s += pause_s
                step = (kind, path, value, condition, ttl_s, now_s)
                sent = request(model, *step)
                outcome = lab.do(v2=sent)
                assert V2Response.FromString(outcome[1]).status == model.apply(sent), step
                assert (outcome[0], lab.machine.v2.nodes) == (model.index, len(model.nodes)), step
            everything = V2Request(recursive=True, time_ns=now_s * SECOND_NS)
            body = V2Response.FromString(lab.machine.v2.read(everything)[1]).body
            assert listed(json.loads(body)["node"]) == shown(model.nodes, "", everything.time_ns)
            indexes = [event.event_index for event in lab.machine.v2.events_since(1)]
            assert indexes == list(range(4, model.index + 1))
        finally:
            lab.machine.database.close()


SETS = st.lists(st.tuples(PATHS | st.sampled_from(["", "a", "/"]), st.sampled_from(["", "1", 'x\n<"', "é"])))
"""Another member can send any path."""


@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(SETS | SETS.map(lambda sets: list(dict(sets).items())[:3]), max_size=12))
def test_sets_in_one_command_are_like_one_after_the_other(commands: list[list[tuple[str, str]]]) -> None:
    now_ns = START_S * SECOND_NS
    with TemporaryDirectory() as first, TemporaryDirectory() as second:
        together, apart = labs = Lab(Path(first)), Lab(Path(second))
        try:
            for lab in labs:
                lab.do(v2=request(Model(), "set", "/a/a", "1", 0, 5, START_S))
            for sets in commands:
                paths, values = [path for path, _ in sets], [value for _, value in sets]
                one = V2Request(method=V2Request.PUT_ALL, paths=paths, values=values, time_ns=now_ns)
                response = V2Response.FromString(together.do(v2=one)[1])
                each = (V2Request(method=V2Request.PUT, path=p, value=v, time_ns=now_ns) for p, v in sets)
                expected = [V2Response.FromString(apart.do(v2=each_one)[1]) for each_one in each]
                assert response.statuses == [each_one.status for each_one in expected]
                assert response.body.splitlines(keepends=True) == [each_one.body for each_one in expected]
                assert together.machine.v2.take_events() == apart.machine.v2.take_events()
                assert together.content(("v2_nodes", "v2_events")) == apart.content(("v2_nodes", "v2_events"))
            assert together.machine.v2.counts == apart.machine.v2.counts
        finally:
            for lab in labs:
                lab.machine.database.close()
