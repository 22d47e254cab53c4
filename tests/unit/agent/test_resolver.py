"""Host names in the files of nginx, haproxy and hosts, with a resolver that the test controls."""

from __future__ import annotations

import socket
import threading
from typing import Any

import pytest

from etcd_client.registry import dump
from tests.limits import expiring
from tests.plugin_support import plugin_module, rendered, resource_of
from tests.waiting import WAIT_S, wait_until

# The plugin, its template, the folder of instances, and the line of an instance at an address.
FILES = [
    ("nginx", "http.conf.j2", "/upstreams/web/servers", "server {}:80 "),
    ("nginx", "stream.conf.j2", "/streams/web/servers", "server {}:80 "),
    ("haproxy", "haproxy.cfg.j2", "/backends/web/servers", ",{}\n"),
    ("hosts", "hosts.j2", "/hosts/web", "\n{} web\n"),
]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """For each name its addresses, the number of an error, or an event to wait for."""
    answers: dict[str, Any] = {}

    def getaddrinfo(name: bytes, *arguments: object, **options: object) -> list[Any]:
        answer = answers[name.decode()]
        if isinstance(answer, int):
            raise socket.gaierror(answer, "no")
        if isinstance(answer, threading.Event):
            answer.wait(WAIT_S)
            return []
        return [(0, 0, 0, "", (address, 0)) for address in answer]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return answers


@pytest.mark.parametrize(("plugin", "template", "top", "line"), FILES, ids=[each[1] for each in FILES])
def test_a_name_follows_dns_and_survives_its_outage(
    dns: dict[str, Any], plugin: str, template: str, top: str, line: str
) -> None:
    # Not the machine's own nginx.conf, which does not include the file.
    resource = resource_of(plugin, {"conf": "/x"} if plugin == "nginx" else {})
    keys = {f"{top}/{name}": dump(f"{name}.invalid:80", {}) for name in ("1a", "b")}
    files = {"/x": rendered(plugin, resource, keys, template).encode()}
    previous: dict[str, bytes] = {}
    dns["b.invalid"] = ["10.0.0.9"]

    def adapted(answer: object) -> tuple[str, str]:
        dns["1a.invalid"] = answer
        result = plugin_module(plugin).agent_adapt(resource=resource, files=files, previous=previous)
        previous.update(result.files)
        assert line.format("10.0.0.9") in previous["/x"].decode()
        return previous["/x"].decode(), "; ".join(result.warnings)

    assert adapted(socket.EAI_AGAIN)[1] == "1a.invalid does not resolve (no); it is left out"
    first, warning = adapted(["10.0.0.1", "10.0.0.2"])
    assert line.format("10.0.0.1") in first and not warning
    assert adapted(["10.0.0.2", "10.0.0.1"])[0] == first, "another order must cause no reload"
    for _ in range(2):
        text, warning = adapted(socket.EAI_AGAIN)
        assert line.format("10.0.0.1") in text and warning.endswith("its last addresses are used")
    moved, _ = adapted(["10.0.0.3"])
    assert line.format("10.0.0.3") in moved and "10.0.0.1" not in moved
    if plugin != "hosts" and "stream" not in template:
        assert first.splitlines()[1:3] != moved.splitlines()[1:3], "the marker must show the reload"
    text, warning = adapted(socket.EAI_NONAME)
    assert "10.0.0.3" not in text and warning.endswith("it is left out")


def test_addresses_of_version_6_are_remembered(dns: dict[str, Any]) -> None:
    for plugin, template, top, _ in FILES:
        resource = resource_of(plugin)
        files = {"/x": rendered(plugin, resource, {f"{top}/a": "a.invalid:80"}, template).encode()}
        previous: Any = {}
        for dns["a.invalid"] in (["fd00::a"], socket.EAI_AGAIN):
            previous = (
                plugin_module(plugin).agent_adapt(resource=resource, files=files, previous=previous).files
            )
            assert (b"[fd00::a]:80" if plugin == "nginx" else b"fd00::a") in previous["/x"]


def test_a_lookup_that_does_not_end_counts_as_an_outage(dns: dict[str, Any]) -> None:
    dns["a.invalid"] = threading.Event()
    try:
        answers = plugin_module("common.resolver").resolve(["a.invalid"], [("a.invalid", "10.0.0.1")], 0.05)
    finally:
        dns["a.invalid"].set()
    assert (answers["a.invalid"].addresses, answers["a.invalid"].problem) == (
        ("10.0.0.1",),
        "no answer in time",
    )


def test_a_name_whose_lookup_hangs_delays_only_one_pass(dns: dict[str, Any]) -> None:
    resolve = plugin_module("common.resolver").resolve
    dns["hangs.invalid"] = hanging = threading.Event()
    dns["b.invalid"] = ["10.0.0.9"]
    resolve(["hangs.invalid"], (), expiring(0.1))
    answers = resolve(dns, (), 2 * WAIT_S)
    assert answers["hangs.invalid"].problem == "no answer in time" and answers["b.invalid"].addresses
    dns["hangs.invalid"] = ["10.0.0.1"]
    hanging.set()
    wait_until(lambda: resolve(dns, (), WAIT_S)["hangs.invalid"].addresses)
