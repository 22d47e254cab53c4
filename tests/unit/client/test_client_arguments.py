"""Wrong types, and values that are easily confused: either an error that names the argument, or accepted."""

from __future__ import annotations

import inspect
import io
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from etcd_client import Client, Event, EventKind, Follow, KeyValue, Lease, LiveConfig, compare, ops, registry
from etcd_client.ops import RangeOptions
from tests.limits import REQUEST_S
from tests.unit.client.fakes import A, FakeTransport, fake_client, ok, refused

# Valid values for the required arguments, by name, used while another argument is wrong.
RIGHT: dict[str, Any] = {
    "key": "k",
    "prefix": "/p/",
    "value": "h:1",
    "address": "h:1",
    "text": "h:1",
    "name": "n",
    "metadata": {},
    "revision": 1,
    "timeout_s": REQUEST_S,
    "ttl_s": 5,
    "lease_id": 7,
    "limit": 2,
    "count": 2,
    "condition": bool,
    "function": bool,
    "file": io.BytesIO(),
}
# The transport is an argument only for tests.
UNCHECKED = {"transport"}
# As in any mapping, a key of another type is only missing.
LOOKUPS = {"bytes_of", "get"}


class Wrong:
    """A type that no argument accepts."""


def functions() -> Iterator[Callable[..., Any]]:
    """Every public function of the library, ready to be called."""
    client = fake_client(FakeTransport(a=[ok()]), A)
    service = registry.Service.__new__(registry.Service)
    config = LiveConfig.__new__(LiveConfig)
    lease = Lease(client._session, 7, 5, 0.0)
    registration = registry.Registration(client, "k", "h:1")
    for owner in (client, lease, config, service, registration):
        for name, member in inspect.getmembers(type(owner), inspect.isfunction):
            is_lookup = owner is config and name in LOOKUPS
            if member.__module__.startswith("etcd_client") and name[0] != "_" and not is_lookup:
                yield getattr(owner, name)
    for module in (ops, compare):
        for name, member in vars(module).items():
            if getattr(member, "__module__", "") == module.__name__ and inspect.isfunction(member):
                yield from () if name.startswith("_") or name == "txn_body" else (member,)
    yield from (Client, Follow, LiveConfig, registry.Service, registry.Registration)
    yield from (registry.find, registry.parse, registry.dump, registry.check_address)


def arguments() -> Iterator[Any]:
    for function in functions():
        parameters = inspect.signature(function).parameters
        for name, parameter in parameters.items():
            names = RangeOptions.__annotations__ if parameter.kind is parameter.VAR_KEYWORD else [name]
            for each in names:
                if each not in UNCHECKED:
                    yield pytest.param(function, each, id=f"{function.__qualname__}-{each}")


@pytest.mark.parametrize(("function", "name"), list(arguments()))
def test_a_wrong_argument_is_named(function: Callable[..., Any], name: str) -> None:
    parameters = inspect.signature(function).parameters.values()
    needed = [each.name for each in parameters if each.default is each.empty and each.name != "options"]
    given = {each: RIGHT.get(each) for each in needed}
    if function is LiveConfig:  # it needs a prefix or layers
        given |= {} if name == "layers" else {"prefix": "/a"}
    if "client" in given:
        given["client"] = fake_client(FakeTransport(), A)
    with pytest.raises(TypeError, match=rf"^{name}: expected .*, got .*Wrong$"):
        function(**given | {name: Wrong()})


def test_options_that_do_not_exist_are_refused() -> None:
    with pytest.raises(TypeError, match="unknown option limt: expected some of revision, limit"):
        ops.get("k", limt=5)  # type: ignore[call-arg]


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (
            {"compare": [5]},
            "compare: expected a list of comparisons, made with etcd_client.compare, got one with int",
        ),
        ({"compare": compare.exists("k")}, "compare: expected a list .*, got Compare"),
        ({"compare": [compare.value("k")]}, "compare: expected .*, got one with Comparand"),
        (
            {"success": [("put", "k")]},
            "success: expected a list of operations, made with .*, got one with tuple",
        ),
    ],
)
def test_invalid_arguments_of_a_txn(wrong: dict[str, Any], message: str) -> None:
    with pytest.raises(TypeError, match=message):
        fake_client(FakeTransport(), A).txn(**wrong)


def test_a_bool_is_not_accepted_as_a_number() -> None:
    with pytest.raises(TypeError, match="lease: expected a Lease or its id, got bool"):
        ops.put("k", lease=True)


def test_a_txn_that_writes_is_not_repeated_when_its_operations_come_from_a_generator() -> None:
    """A generator is empty when it is read a second time, and an empty txn would count as read-only."""
    transport = FakeTransport(a=[refused(14, "etcdserver: request timed out", 503)])
    with pytest.raises(Exception, match="timed out") as caught:
        fake_client(transport, A).txn(success=(ops.put(key, "v") for key in "ab"))
    assert type(caught.value).__name__ == "OutcomeUnknown"
    assert len(transport.requests[0][2]["success"]) == 2


def test_a_lease_is_accepted_as_its_id() -> None:
    transport = FakeTransport(a=[ok(ID="7", TTL="5"), ok(6)])
    client = fake_client(transport, A)
    lease = client.lease(5)
    client.put("k", "v", lease=lease)
    assert transport.requests[1][2]["lease"] == "7"
    assert ops.put("k", lease=lease).body["request_put"]["lease"] == "7"
    assert (compare.lease("k") == lease).body["lease"] == "7"


def test_the_kind_of_an_event_is_a_str_in_either_case() -> None:
    deleted = Event(EventKind.DELETE, KeyValue(b"k", b"", 0, 5, 0))
    assert deleted.kind == "delete" == deleted.kind
    assert deleted.kind == "DELETE"
    assert deleted.kind != "put"
    assert f"{deleted.kind}" == "DELETE"
    assert {EventKind.PUT: 1}[EventKind.PUT] == {"PUT": 1}[EventKind.PUT] == 1


def test_endpoints_and_keys_are_sorted_by_name() -> None:
    first, second = registry.Endpoint("a", "h:2", {"weight": 1}), registry.Endpoint("b", "h:1", {})
    assert sorted([second, first, first]) == [first, first, second]
    keys = [KeyValue(b"b", b"", 1, 1, 1), KeyValue(b"a", b"", 2, 2, 1)]
    assert [kv.key for kv in sorted(keys)] == [b"a", b"b"]
