"""The agent's `put --plan` overwrites nothing that was written while it asked, with few keys or many."""

from __future__ import annotations

from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner

from etcd_agent.cli.main import cli
from etcd_agent.daemon import logs
from etcd_agent.errors import GuardError
from etcd_client import Client, changeset
from tests.integration.agent.test_agent_operation import KEY, Host
from tests.servers import available_servers, start_server

UNREAD = "/elsewhere/key"
READ = [f"/prod/app/n/{number:03}" for number in range(200)]


@pytest.fixture(scope="module")
def client(tmp_path_factory) -> Iterator[Client]:
    with (
        start_server("etcd-py", tmp_path_factory.mktemp("server")) as server,
        Client(server.url) as found,
    ):
        yield found


@pytest.fixture
def put(client: Client, tmp_path, monkeypatch):
    monkeypatch.setattr(logs, "set_up", lambda *_: None)  # it would outlast the command
    host = Host(tmp_path, client.endpoints[0])
    old = [changeset.KeyChange(key.encode(), b"old") for key in (KEY, UNREAD, *READ)]
    changeset.write(client, old, guarded=False)

    def run(*arguments: str):
        return CliRunner().invoke(cli, [*host.command("put", *arguments)[3:]])

    return run


@pytest.mark.parametrize("keys", [[KEY, UNREAD], [UNREAD, *READ[:150]]], ids=["few", "many"])
@pytest.mark.parametrize("meanwhile", ["a written key is put", "the last key that is read is deleted"])
def test_a_change_during_the_question_stops_it(client, put, monkeypatch, keys, meanwhile) -> None:
    def answer(*_, **__) -> bool:
        return bool(client.put(UNREAD, "theirs") if "put" in meanwhile else client.delete(READ[-1]))

    monkeypatch.setattr(click, "confirm", answer)
    done = put("--plan", *(f"{key}=ours" for key in keys))
    assert isinstance(done.exception, GuardError) and "since the preview" in str(done.exception)
    assert b"ours" not in {kv.value for kv in client.get_prefix("/").kvs}


@pytest.mark.parametrize("options", [(), ("--plan", "--yes")])
def test_many_keys_are_one_revision_also_with_their_old_values(client, put, options) -> None:
    before = client.get(KEY).mod_revision
    assert put(*options, *(f"{key}=old" for key in READ)).exit_code == 0
    assert {kv.mod_revision for kv in client.get_prefix("/prod/app/n/").kvs} == {before + 1}
    refused = put(*options, *(f"/prod/app/m/{number}=1" for number in range(changeset.MAX_CHANGES + 1)))
    assert "at most 1500" in str(refused.exception) and not client.get_prefix("/prod/app/m/").kvs


@pytest.mark.parametrize("kind", available_servers())
def test_a_lost_note_is_warned_of(kind: str, tmp_path) -> None:
    with start_server(kind, tmp_path) as server:
        done = Host(tmp_path, server.url).run("put", f"{KEY}=1", "-m", "why")
    assert done.returncode == 0 and ("the note was not kept" in done.stderr) == (kind != "etcd-py")


@pytest.mark.parametrize("options", [(), ("--plan", "--yes")])
def test_the_end_of_a_lease_is_warned_of(client, put, options) -> None:
    client.put(KEY, "up", lease=client.lease(600).lease_id)
    assert f"{KEY} has a lease" in put(*options, f"{KEY}=new").stderr
    assert "lease" not in put(*options, f"{KEY}=newer").stderr
