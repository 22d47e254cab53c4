"""The commands of a newcomer with a real store. They run in the process of the test."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_agent.config.agent_file import load
from etcd_agent.fleet.report import StoreReporter
from etcd_agent.model.results import ResourceStatus, State
from etcd_client import Client
from tests import markdown
from tests.limits import expiring, with_agent_limits
from tests.servers import Server, free_ports, start_server
from tests.unit.agent.command import run
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = start_server("etcd-py", tmp_path_factory.mktemp("store"))
    try:
        yield server
    finally:
        server.stop()


@pytest.fixture
def client(store: Server) -> Iterator[Client]:
    with Client(store.url) as made:
        made.delete_prefix("/")
        yield made


@pytest.fixture
def agent(tmp_path: Path, store: Server, client: Client) -> tuple[str, ...]:
    """The options of an agent with two resources: `app`, which has a check, and the sensitive `secret`."""
    client.put("/app/port", "80")
    client.put("/secret/word", "swordfish")
    resource = '[resource]\nprefix = "/{0}"\nkeys = ["/"]\n[[template]]\nsrc = "{0}.j2"\ndest = "{1}/{0}"\n'
    head = f'state_dir = "{tmp_path}/state"\nruntime_dir = "{tmp_path}/run"\nnodes = ["{store.url}"]\n'
    write_tree(
        tmp_path,
        {
            "agent.toml": with_agent_limits(head + '[schema]\nprefix = "/_schemas"\n'),
            "conf.d/app.toml": resource.format("app", tmp_path) + '[check]\ncmd = "! grep -q BAD {{src}}"\n',
            "conf.d/secret.toml": resource.format("secret", tmp_path) + "sensitive = true\n",
            "templates/app.j2": 'port\n{{ getv("/port") }}\n',
            "templates/secret.j2": '{{ getv("/word") }}\n',
        },
    )
    return "--config", f"{tmp_path}/agent.toml"


def test_init_prints_commands_that_work(tmp_path: Path, store: Server, client: Client) -> None:
    config = ("--config", f"{tmp_path}/etc/agent.toml")
    init = (*config, "init", "--plugin", "none", "--target", f"{tmp_path}/out/app.conf")
    status, output, error = run(*init, "--store", store.url)
    assert (status, error) == (0, "")
    assert "with example keys" in output and "+server a = 10.0.0.1:80\n" in output
    assert not client.get_prefix("/").kvs and not list((tmp_path / "out").iterdir())
    put, _ = output.partition("Next:\n")[2].replace("\\\n", "").splitlines()
    assert run(*shlex.split(put)[1:])[0] == 0
    assert "example" not in run(*init)[1]
    assert run(*config, "once")[0] == 0
    assert "server b = 10.0.0.2:80\n" in (tmp_path / "out/app.conf").read_text()


def test_init_without_a_store(tmp_path: Path) -> None:
    write_tree(tmp_path, {"agent.toml": f'[backend]\nrequest_timeout = "{expiring(0.1)}s"\n'})
    options = ("--plugin", "none", "--target", f"{tmp_path}/a", "--store", f"127.0.0.1:{free_ports(1)[0]}")
    status, _, error = run("--config", f"{tmp_path}/agent.toml", "init", *options)
    assert status == 4 and "There is no plan" in error and (tmp_path / "conf.d/app.toml").exists()


def test_the_summary_of_a_plan(agent: tuple[str, ...]) -> None:
    status, output, _ = run(*agent, "plan")
    assert status == 6 and "\x1b" not in output
    assert output.endswith(
        "Plan: 2 of 2 resources would change: 2 files to create, 0 to change, 0 to remove. No check failed.\n"
    )
    assert run(*agent, "plan", "--no-check")[1].endswith(" The checks did not run.\n")
    assert run(*agent, "once")[0] == 0
    assert run(*agent, "plan", "--set", "/ap/port=1") == (
        0,
        "Plan: no changes in 2 resources.\n",
        "/ap/port: no resource reads this key on this host; did you mean /app/port?\n",
    )


def test_a_plan_as_json(agent: tuple[str, ...], tmp_path: Path) -> None:
    status, output, _ = run(*agent, "plan", "--json", "--set", "/app/port=BAD", "--delete", "/elsewhere")
    document = json.loads(output)
    assert status == 3 and document["unread_keys"] == ["/elsewhere"] and "swordfish" not in output
    assert document["summary"] == {
        "resources": 2,
        "changed": 1,
        "failed": 1,
        "create": 1,
        "change": 0,
        "remove": 0,
    }
    app, secret = document["resources"]
    assert app["error"].startswith("check: ") and "+BAD\n" in app["files"][0]["diff"]
    assert secret["files"] == [{"path": f"{tmp_path}/secret", "action": "create", "diff": None}]
    plans = markdown.section(markdown.read("docs/reference/agent.md"), "Plans")
    documented = {name: set(markdown.code(fields)) for name, fields in markdown.rows(plans)}
    found = {
        "the plan": document,
        "its summary": document["summary"],
        "a resource": app,
        "a file": app["files"][0],
    }
    for name, fields in found.items():
        assert documented[name] == set(fields), name


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("/app/port=BAD", "app: check: "),
        ("--delete=/app/port", "app.j2:2"),
        ("/typed/a=x", "schema of /typed"),
    ],
)
def test_put_refuses_what_would_fail(
    agent: tuple[str, ...], client: Client, change: str, reason: str
) -> None:
    client.put("/_schemas/typed", '{"type": "integer"}')
    before = client.get_prefix("/").kvs
    status, output, error = run(*agent, "put", change)
    assert (status, output) == (3, "") and reason in error and "--force" in error
    assert client.get_prefix("/").kvs == before
    status, output, error = run(*agent, "put", "--force", change)
    assert status == 0 and reason in error and client.get_prefix("/").kvs != before


def test_explain(agent: tuple[str, ...], client: Client, tmp_path: Path) -> None:
    each = '[[template]]\ncontents = "{{ item.value }}"\nfor_each = "/up/*"\n'
    each += f'dest = "{tmp_path}/{{{{ item.name }}}}"\n'
    write_tree(
        tmp_path, {"conf.d/ups.toml": f'[resource]\nprefix = "/app"\nkeys = ["/up"]\ntrigger = "/go"\n{each}'}
    )
    for name in "ab":
        client.put(f"/app/up/{name}", "hidden")
    reporter = StoreReporter(replace(load(agent[1]), host_id="web1"), client)
    reporter.changed(ResourceStatus(name="ups", state=State.APPLIED))
    reporter.changed(ResourceStatus(name="secret", state=State.APPLIED))
    try:
        wait_until(lambda: client.get_prefix("/_agents/status/web1/").count == 2, "the reports")
        status, output, _ = run(*agent, "explain", "/app/up/a")
    finally:
        reporter.close()
    assert status == 0 and "hidden" not in output and "secret" not in output
    assert "  it is applied only when /app/go is put\n" in output
    assert f"  ignores it  app.j2 -> {tmp_path}/app\n" in output
    assert f"}}}} -> {tmp_path}/a\n" in output and "  reads it  " in output
    assert output.splitlines()[-1].split() == ["web1", "yes", "ups", "APPLIED", "0"]
    document = json.loads(run(*agent, "explain", "/app/", "--json")[1])
    assert document["stored"] == 3
    assert [each["templates"][0]["reads"] for each in document["resources"]] == [True, True]
    status, output, _ = run(*agent, "explain", "/secrte/word")
    assert status == 6 and "no resource reads this key on this host; did you mean /secret/word?" in output


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("put", "--delete", "app/port"), "expected an absolute key"),
        (("plan", "--delete", ""), "expected an absolute key"),
        (("put", "/app/port=1", "--delete", "/app/port"), "is both written and deleted"),
        (("rollout", "status", "\udcff"), "expected a printable name"),
    ],
)
def test_clumsy_arguments(agent: tuple[str, ...], arguments: tuple[str, ...], message: str) -> None:
    status, output, error = run(*agent, *arguments)
    assert (status, output) == (1, "") and message in error and error.count("\n") == 1


def test_a_forged_report_is_only_shown(agent: tuple[str, ...], client: Client) -> None:
    for name, since in enumerate(("x", [1], float("nan"), -1e308)):
        report = {"keys": ["/app"], "state": "\x1b]0;title\x07", "since": since, "drift": 1}
        client.put(f"/_agents/status/web%0A1/{name}", json.dumps(report))
    client.put("/_agents/status/deep/app", "[" * 100_000)
    for command in (("explain", "/app"), ("fleet",)):
        output = run(*agent, *command)[1]
        assert "title" in output and "\x1b" not in output and "web\n1" not in output
