"""An agent answers requests for plans, with only the permissions that it prints, and reports its services."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import SEE_THE_LOG, ConfigError
from etcd_agent.fleet.permissions import needs
from etcd_agent.fleet.plans import MAX_DIFF, PlanResponder, parse_request
from etcd_agent.fleet.sharing import Services
from etcd_agent.model.settings import AgentConfig, ServiceCheck, ServiceConfig
from etcd_agent.render.host_keys import add_keys
from etcd_agent.render.sealed import key_folder
from etcd_agent.store.follower import Store
from etcd_client import Client
from etcd_client._tools.secrets import Secrets
from etcd_client.sealing import PrivateKey
from etcd_client.types import base64_text
from etcd_fleet.operator.plans import _put_request, request_for
from etcd_fleet.protocol.paths import plan_part
from tests.live import LiveServer
from tests.unit.agent.support import load_config
from tests.waiting import wait_until

RESOURCE = """
[resource]
keys = ["/{keys}"]
[[template]]
src = "{keys}.j2"
dest = "{folder}/{name}.conf"
sensitive = {sensitive}
[check]
cmd = ["sh", "-c", '! grep BAD "$0"', "{{{{src}}}}"]
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    with LiveServer(tmp_path_factory.mktemp("store")) as server:
        yield server


@pytest.fixture
def config(server: LiveServer, tmp_path: Path) -> AgentConfig:
    kinds = {"app": ("app", "false"), "secret": ("db", "true"), "sharing": ("db", "false")}
    resources = {
        name: RESOURCE.format(name=name, keys=keys, sensitive=sensitive, folder=tmp_path)
        for name, (keys, sensitive) in kinds.items()
    }
    templates = {
        "app.j2": "{{ getv('/app/value') }}\n",
        "db.j2": "{{ getv('/db/password') }} {{ getv('/db/host') }}\n",
    }
    head = f'nodes = ["{server.url}"]\nhost.id = "a/b"\nplan.enabled = true\nreport.enabled = true\n'
    return load_config(tmp_path, resources, templates, head)


def request(client: Client, name: str, key: bytes, value: bytes) -> None:
    document = {"key": base64_text(key), "value": base64_text(value)}
    client.put(f"/_agents/plan/request/{name}", json.dumps(document))


def answer(client: Client, name: str) -> Any:
    found = wait_until(lambda: client.get(f"/_agents/plan/answer/a%2Fb/{name}"), f"the answer to {name}")
    assert found.lease
    return json.loads(found.value)["resources"]


def test_requests_are_answered_without_secrets_and_without_a_change(
    config: AgentConfig, tmp_path: Path
) -> None:
    store = Store(config)
    client = store.client
    client.put("/db/password", "hunter2")
    request(client, "before the start", b"/app/value", b"new")
    planner = PlanResponder(config, store, partial(applier_of, config))
    try:
        (resource,) = answer(client, "before the start")
        assert resource["name"] == "app" and resource["diff"].endswith("+new\n") and not resource["error"]
        client.put("/_agents/plan/request/broken", '{"key": 1}')
        request(client, "unread", b"/other", b"")
        request(client, "refused", b"/app/value", b"BAD")
        assert "exit status 1" in answer(client, "refused")[0]["error"]
        assert client.get_prefix("/_agents/plan/answer/").count == 2
        request(client, "long", b"/app/value", b"line\n" * MAX_DIFF)
        assert answer(client, "long")[0]["diff"][MAX_DIFF:].endswith("more characters are not shown\n")
        request(client, "secret", b"/db/host", b"BAD")
        resources = answer(client, "secret")
        assert [each["error"].endswith(f".conf: refused; {SEE_THE_LOG}") for each in resources] == [True] * 2
        assert all("content not shown" in each["diff"] for each in resources) and "hunter2" not in str(
            resources
        )
        assert list(tmp_path.glob("*.conf")) == [] and client.get("/app/value") is None
    finally:
        planner.close()
        store.close()


@given(st.one_of(st.binary(), st.dictionaries(st.sampled_from(["key", "value"]), st.text() | st.integers())))
def test_any_request_is_a_change_or_none(document: object) -> None:
    change = parse_request(document if isinstance(document, bytes) else json.dumps(document).encode())
    assert change is None or len(change.keys) == 1


def test_a_host_may_write_only_its_own_plans(config: AgentConfig) -> None:
    assert [str(need.permission) for need in needs(config) if "plans" in need.reason] == [
        "read prefix /_agents/plan/request/",
        "write prefix /_agents/plan/answer/a%2Fb/",
    ]


def test_no_resource_may_watch_the_plans(config: AgentConfig, server: LiveServer) -> None:
    alone = replace(config, report=replace(config.report, enabled=False))
    with Client(server.url) as client, pytest.raises(ConfigError, match=r"meets plan\.prefix /app/plans"):
        Services(replace(alone, plan=replace(config.plan, prefix="/app/plans")), client, print)


def test_the_checks_of_services_are_reported(config: AgentConfig, server: LiveServer, tmp_path: Path) -> None:
    check = ServiceCheck(cmd=("test", "-e", str(tmp_path / "up")), interval_s=0.05, rise=1)
    service = ServiceConfig("web", "web.toml", "a:80", "/services/web/a", check=check)
    wanted = {"name": "web", "key": "/services/web/a", "address": "a:80", "checks": ["cmd"]}
    with Client(server.url) as client:
        services = Services(config, client, print)

        def is_reported(passing: bool) -> bool:
            services.report_offered()
            found = client.get("/_agents/status/a%2Fb")
            return found is not None and json.loads(found.value)["services"] == [
                wanted | {"passing": passing}
            ]

        try:
            services.offer(replace(config, services=(service,)))
            wait_until(partial(is_reported, False), "the failing check is reported")
            (tmp_path / "up").touch()
            wait_until(partial(is_reported, True), "the passing check is reported")
        finally:
            services.close()
        assert client.get("/_agents/status/a%2Fb") is None


def test_a_failing_check_tells_nothing_about_a_sealed_value(config: AgentConfig) -> None:
    private = PrivateKey()
    add_keys(key_folder(config), [private], config.state_dir)
    (Path(config.template_dir) / "app.j2").write_text("BAD {{ getv('/app/token') }} {{ getv('/app/value') }}")
    store = Store(config)
    responder = PlanResponder(config, store, partial(applier_of, config))
    try:
        store.client.put("/app/token", private.public.seal("/app/token", "hunter2"))
        store.client.put("/app/value", "nothing")
        for guess in ("hunter2", "nothing"):
            request(store.client, f"guess-{guess}", b"/app/value", guess.encode())
        right, wrong = (answer(store.client, f"guess-{guess}") for guess in ("hunter2", "nothing"))
    finally:
        responder.close()
        store.client.delete("/app/token")
        store.close()
    assert right == wrong and SEE_THE_LOG in right[0]["error"] and "hunter2" not in str(right)
    assert not config.resources[0].sensitive  # The question has left no mark.


def test_a_change_that_fits_into_a_transaction_can_be_checked(config: AgentConfig) -> None:
    store = Store(config)
    planner = PlanResponder(config, store, partial(applier_of, config))
    values = {"/app/value": b"BAD", "/app/large": random.Random(1).randbytes(1_500_000)}
    try:
        with store.client.lease(60) as lease:
            key = b"/_agents/plan/request/large"
            _put_request(store.client, key, json.dumps(request_for(values)), lease)
            assert "exit status 1" in answer(store.client, "large")[0]["error"]
            part = store.client.get(plan_part(key, 1))
            assert Secrets({"/db": []}).masked(part.key, part.value) == b"***"
    finally:
        planner.close()
        store.close()
