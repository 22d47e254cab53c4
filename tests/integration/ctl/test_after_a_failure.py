"""What the commands do and say after a host has failed with a change, or could not go back."""

import json
from types import SimpleNamespace

import pytest

from etcd_client import Client, ops
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

RESOURCE = """
[resource]
keys = ["/shop"]
[[template]]
contents = "{{ getv('/shop/value') }}{{ getv('/shop/more', '') }}"
dest = "FOLDER/app.conf"
[reload]
cmd = "! grep -qf FOLDER/refused FOLDER/app.conf"
"""


@pytest.fixture
def shop(tmp_path):
    with start_server("etcd-py", tmp_path) as server, AgentFleet(tmp_path, 1, [server.url]) as fleet:

        def ctl(command):
            done = run_ctl(server.url, *command.split())
            return done.stdout + done.stderr

        def await_status(text):
            wait_until(lambda: text in ctl("rollout status web"), lambda: ctl("rollout status web"))

        (tmp_path / fleet.canary / "conf.d/app.toml").write_text(RESOURCE.replace("FOLDER", str(tmp_path)))
        (tmp_path / "refused").write_text("bad")
        ctl("put /shop/value first")
        fleet.start(fleet.canary)
        await_status("DONE")
        yield SimpleNamespace(ctl=ctl, await_status=await_status, url=server.url)


def test_a_host_that_once_could_not_go_back_follows_the_next_undo(shop, tmp_path):
    shop.ctl("put /shop/value second --wait")
    shop.await_status("#2: DONE")
    (tmp_path / "refused").write_text("first")
    shop.ctl("rollout undo web --no-keys")
    shop.await_status("cannot go back")
    (tmp_path / "refused").write_text("bad")
    shop.ctl("put /shop/value third --wait")
    shop.await_status("#3: DONE")
    assert (tmp_path / "app.conf").read_text() == "third"
    shop.ctl("rollout undo web --no-keys")
    shop.await_status("all hosts are in the last good state")
    assert (tmp_path / "app.conf").read_text() == "first"


def test_a_second_author_is_told_of_the_failed_value(shop):
    shop.ctl("put /shop/value bad")
    shop.await_status("#2: HALTED")
    assert "has failed, and this sends its values out again: /shop/value" in shop.ctl("put /shop/more 1")
    shop.await_status("#3: HALTED")
    assert "revert" in shop.ctl("rollout undo web --no-keys")


def test_a_failed_change_of_many_keys_is_listed_with_each_note_and_put_back(shop):
    shop.ctl("rollout halt web")
    with Client(shop.url) as client:
        client.txn(success=[ops.put("/shop/value", "bad")], note="oldest")
        for index in range(60):
            client.put(f"/shop/{index:02}", "")
        client.txn(success=[ops.put("/shop/more", "1")], note="newest")
    shop.await_status("newest")
    shop.ctl("rollout resume web")
    shop.await_status("was rolled back")
    (rollout,) = json.loads(shop.ctl("rollout status web --json"))["rollouts"]
    notes = [change["note"] for change in rollout["changes"]]
    assert (len(rollout["keys"]), notes) == (62, ["oldest", *[""] * 60, "newest"])
    warning = shop.ctl("put /shop/00 1")
    assert "/shop/59, /shop/more, /shop/value. " in warning
    shop.ctl("put /shop/more 2 --wait")
    assert "62 keys put back" in shop.ctl("rollout undo web --keys")
