"""What the commands do and say after a host has failed with a change, or could not go back."""

import json
import re
import signal
from types import SimpleNamespace

import pytest

from etcd_client import Client, ops
from etcd_fleet.commands import undoing
from etcd_fleet.operator import actions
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
        yield SimpleNamespace(ctl=ctl, await_status=await_status, url=server.url, fleet=fleet)


def test_a_host_that_once_could_not_go_back_follows_the_next_undo(shop, tmp_path):
    shop.ctl("put /shop/value second --wait")
    shop.await_status("#2: DONE")
    (tmp_path / "refused").write_text("first")
    assert "The hosts keep what they run" in shop.ctl("rollout undo web --yes --no-keys")
    (tmp_path / "refused").write_text("bad")
    shop.ctl("put /shop/value third --wait")
    shop.await_status("#3: DONE")
    assert (tmp_path / "app.conf").read_text() == "third"
    shop.ctl("rollout undo web --yes --no-keys")
    shop.await_status("all hosts are in the last good state")
    assert (tmp_path / "app.conf").read_text() == "second"


def test_an_undo_of_an_earlier_rollout_leaves_the_later_ones(shop, tmp_path):
    def undo(number, *options):
        return run_ctl(shop.url, "rollout", "undo", "web", "--resource", "app", "--rollout", number, *options)

    for write in ("value second", "more 1", "more 2"):
        shop.ctl(f"put /shop/{write} --wait")
    refused = undo("3", "--keys")
    assert refused.returncode == 1 and "/shop/more: written after rollout app #3" in refused.stderr
    refused = undo("2")
    assert refused.returncode == 1 and "--rollout 2 --keys" in refused.stderr
    assert "second" in shop.ctl("get /shop/value")
    assert undo("2", "--keys").returncode == 0
    assert run_ctl(shop.url, "rollout", "status", "web", "--wait").returncode == 0
    assert (tmp_path / "app.conf").read_text() == "first2"
    for value in range(3, 7):
        shop.ctl(f"put /shop/more {value} --wait")
    refused = undo("3", "--keys")
    assert refused.returncode == 1 and "app #3 is out of reach" in refused.stderr


@pytest.mark.parametrize("beside", ["", "put /shop/more 1\n"])
def test_an_undo_names_the_key_that_a_later_write_keeps_from_going_back(shop, beside):
    shop.ctl("group set web --on-failure undo")
    for number, writes in ((2, "put /shop/value bad\n"), (3, f"put /shop/value bad2\n{beside}")):
        assert run_ctl(shop.url, "txn", stdin=f"\n{writes}\n\n".encode()).returncode == 0
        shop.await_status(f"#{number}")
        shop.await_status("all hosts are in the last good state")
    shop.fleet.signal(shop.fleet.canary, signal.SIGTERM)  # So the later write starts no rollout.
    wait_until(lambda: not shop.ctl("get /_agents/rollout/web/coordinator"), "the agent's end")
    shop.ctl("put /shop/value third")
    done = run_ctl(shop.url, "rollout", "undo", "web", "--resource", "app", "--rollout", "3", "--keys")
    assert "/shop/value: written after the rollout" in done.stderr and done.returncode == (0 if beside else 1)
    assert shop.ctl("get --prefix /shop/ --print-value-only").split() == ["third"]


def test_only_the_host_that_has_rolled_back_says_so(shop, tmp_path):
    def states():
        hosts = json.loads(run_ctl(shop.url, "fleet", "--json").stdout)["hosts"]
        return [(each["resources"]["app"]["state"], each["well"]) for each in hosts if each["resources"]]

    shop.ctl("put /shop/value second --wait")
    shop.ctl("rollout undo web --yes --no-keys")
    for write in ("/shop/unread 1", "/shop/more 1"):  # before and after other writes have gone on
        wait_until(lambda: states() == [("APPLIED", False)], states)
        assert run_ctl(shop.url, "fleet").returncode == 6
        assert shop.fleet.run(shop.fleet.canary, "status").returncode == 6
        shop.ctl(f"put {write} --wait")
    shop.ctl("put /shop/value bad --wait")
    assert run_ctl(shop.url, "put", "/shop/more", "2", "--wait").returncode == 0
    wait_until(lambda: states() == [("ROLLED_BACK", False)], states)


def test_an_undo_names_templates_and_a_refused_one_fails_fleet(shop, tmp_path):
    resource = tmp_path / shop.fleet.canary / "conf.d/app.toml"
    resource.write_text(resource.read_text().replace('contents = "', 'contents = "new '))
    shop.fleet.signal(shop.fleet.canary, signal.SIGHUP)
    shop.await_status("#2: DONE")
    resource.write_text("[resource")
    shop.fleet.signal(shop.fleet.canary, signal.SIGHUP)
    wait_until(lambda: re.search("APPLIED .* has refused its new", shop.ctl("fleet")), "the report")
    assert run_ctl(shop.url, "fleet").returncode == 6
    assert "change   the templates or the resource file of app" in shop.ctl(
        "rollout undo web --yes --no-keys"
    )


def test_a_second_author_is_told_of_the_failed_value(shop, tmp_path):
    shop.ctl("put /shop/value bad")
    shop.await_status("#2: HALTED")
    said = shop.ctl("put /shop/more 1 --wait")
    assert said.count("a write is held (/shop/value)") == 1 and "applied: " in said
    assert "go on without it. To retry it: etcd-pyctl rollout resume web --resource app" in said
    assert (tmp_path / "app.conf").read_text() == "first1"
    assert "stays held (/shop/value)" in shop.ctl("rollout undo web --no-keys")


@pytest.mark.parametrize("scope", ["", "--resource app"])
def test_the_command_that_an_undo_prints_leaves_a_later_change_alone(shop, tmp_path, scope):
    shop.ctl("put /shop/value second --wait")
    said = shop.ctl(f"rollout undo web --no-keys --yes {scope}")
    shop.await_status("all hosts are in the last good state")
    assert "applied: " in shop.ctl("put /shop/more 1 --wait")
    shop.ctl(re.search("(rollout undo .*) puts them back", said)[1])
    assert shop.ctl("get --prefix /shop/ --print-value-only").split() == ["1", "first"]
    assert (tmp_path / "app.conf").read_text() == "first1"


def test_the_status_says_why_hosts_have_rolled_a_leased_write_back(shop):
    with Client(shop.url) as client:
        client.put("/shop/value", "bad", lease=client.lease(600).lease_id)
    shop.await_status("#2: HALTED")  # It replaces a setting, so it has a rollout.
    shop.await_status("a write is held (/shop/value): ")
    assert shop.ctl("rollout status web").count("exit status 1; the last good value stays in use") == 1


def follow_the_advice(shop):
    shop.await_status("\nnext ")  # A host may be ahead of the coordinator, which gives the advice.
    advice = re.search(r"(?m)^next +etcd-pyctl (.*)", shop.ctl("rollout status web"))[1]
    for words in (advice, "rollout status web --wait"):
        done = run_ctl(shop.url, *words.split())
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("write", "result"), [("value mended", "mended"), ("more 2", "first2")])
def test_the_advice_works_after_a_write_to_one_key_of_a_stopped_transaction(shop, tmp_path, write, result):
    shop.ctl("group set web --on-failure undo")
    with Client(shop.url) as client:
        client.txn(success=[ops.put("/shop/value", "bad"), ops.put("/shop/more", "1")])
    shop.await_status("all hosts are in the last good state")
    assert "a write is held" in shop.ctl(f"put /shop/{write} --wait")
    follow_the_advice(shop)
    assert (tmp_path / "app.conf").read_text() == result


def test_a_lease_ends_for_its_urgent_key_although_its_other_write_is_stopped(shop, tmp_path):
    shop.ctl("group set web --on-failure undo")
    with Client(shop.url) as client, client.lease(600) as lease:
        client.put("/shop/more", "1", lease=lease.lease_id)
        wait_until(lambda: (tmp_path / "app.conf").read_text() == "first1", "the urgent key")
        client.put("/shop/value", "bad", lease=lease.lease_id)
        shop.await_status("all hosts are in the last good state")
        assert (tmp_path / "app.conf").read_text() == "first1"
    wait_until(lambda: (tmp_path / "app.conf").read_text() == "first", "the expiry")
    follow_the_advice(shop)
    assert shop.ctl("get --prefix /shop/ --print-value-only").split() == ["first"]


def test_the_undo_of_an_earlier_correction_returns_to_the_last_good_value(shop, tmp_path):
    for write in ("value bad", "value mended", "more 1"):
        shop.ctl(f"put /shop/{write} --wait")
    assert "1 key put back" in shop.ctl("rollout undo web --resource app --rollout 3 --keys")
    assert run_ctl(shop.url, "rollout", "status", "web", "--wait").returncode == 0
    assert (tmp_path / "app.conf").read_text() == "first1"


def test_a_revert_to_the_time_of_a_stopped_value_is_refused(shop):
    shop.ctl("put /shop/value bad --wait")
    with Client(shop.url) as client:
        revision = client.get_prefix("/shop/").kvs[0].mod_revision
    shop.ctl("put /shop/value mended --wait")
    refused = run_ctl(shop.url, "revert", "/shop/", "--to", str(revision), "--yes")
    assert refused.returncode == 7 and "--retry" in refused.stderr
    assert run_ctl(shop.url, "revert", "/shop/", "--to", str(revision - 1), "--yes").returncode == 0
    assert shop.ctl("get /shop/value --print-value-only") == "first\n"


@pytest.mark.parametrize("is_leased_first", [False, True])
def test_a_lease_sends_no_stopped_value_out(shop, tmp_path, is_leased_first):
    shop.ctl("group set web --on-failure undo")
    with Client(shop.url) as client, client.lease(600) as lease:
        options = ["", f"--lease {lease.lease_id:x}"]
        shop.ctl(f"put /shop/value bad --wait {options[is_leased_first]}")
        (tmp_path / "refused").write_text("nothing")
        assert "a write is held" in shop.ctl(f"put /shop/value bad --wait {options[not is_leased_first]}")
        assert (tmp_path / "app.conf").read_text() == "first"
        assert "applied: " in shop.ctl(f"put /shop/value bad --retry --wait {options[not is_leased_first]}")
        assert "applied: " in shop.ctl("put /shop/more 1 --wait")
        assert (tmp_path / "app.conf").read_text() == "bad1"


def test_no_resume_sends_out_an_undone_value(shop, tmp_path):
    shop.ctl("put /shop/value second --wait")
    assert "is being undone" in shop.ctl("rollout undo web --no-keys"), "no other change could be meant"
    shop.await_status("all hosts are in the last good state")
    shop.ctl("rollout halt web")
    assert "halt     to end it: etcd-pyctl rollout resume web\n" in shop.ctl("rollout status web")
    for result in ("goes on", "was not halted"):
        said = shop.ctl("rollout resume web")
        assert f"group web {result}" in said and "resume web --resource app --rollout 2 --retry" in said
    shop.ctl("put /shop/more 1 --wait")
    assert "stays held" in shop.ctl("rollout resume web")
    shop.ctl("put /shop/more 2 --wait")
    assert (tmp_path / "app.conf").read_text() == "first2"


def test_a_halt_after_a_failure_ends_by_the_printed_command(shop, tmp_path):
    shop.ctl("group set web --on-failure halt --max-failures 0")
    shop.ctl("put /shop/value bad")
    shop.await_status("to end it: etcd-pyctl rollout undo")
    refused = run_ctl(shop.url, "rollout", "resume", "web")
    assert refused.returncode == 1 and "further hosts would get that change" in refused.stderr
    for command in re.search("to end it: (.*)", shop.ctl("rollout status web"))[1].split(" && "):
        assert run_ctl(shop.url, *command.split()[1:]).returncode == 0
    shop.await_status("state    running")
    assert (tmp_path / "app.conf").read_text() == "first"


def test_a_plain_undo_of_a_write_by_an_unknown_author_needs_an_answer(shop, tmp_path, monkeypatch):
    shop.ctl("put /shop/value second --wait")
    shop.ctl("put /shop/more 1 --wait")
    refused = run_ctl(shop.url, "rollout", "undo", "web", "--keys")
    assert refused.returncode == 1 and "undo web --resource app --rollout 3 --keys" in refused.stderr
    assert re.search("take back:\n.*/shop/more\nthese stay.*\n.*/shop/value", refused.stderr), refused.stderr
    monkeypatch.setattr(undoing, "is_interactive", lambda: True)
    monkeypatch.setattr(undoing, "is_confirmed", lambda _: False)
    assert "nothing was done" in shop.ctl("rollout undo web --keys")
    assert "#3: DONE" in shop.ctl("rollout status web")
    monkeypatch.setattr(undoing, "is_confirmed", lambda _: True)
    assert "1 key put back" in shop.ctl("rollout undo web --keys")
    wait_until(lambda: (tmp_path / "app.conf").read_text() == "second", "the undo")


def test_a_retry_ends_an_undo_that_another_write_overtakes_meanwhile(shop, tmp_path, monkeypatch):
    file, retry = tmp_path / "app.conf", actions.resume_and_retry

    def retry_late(client, paths, *, by):
        client.put("/shop/more", "1")
        wait_until(lambda: file.read_text() == "first1", "the other write")
        retry(client, paths, by=by)

    shop.ctl("put /shop/value second --wait")
    shop.ctl("rollout undo web --yes --no-keys")
    shop.await_status("a write is held")
    monkeypatch.setattr(actions, "resume_and_retry", retry_late)
    said = shop.ctl("rollout resume web --retry")
    assert "out again" in said and "group web goes on" in said
    wait_until(lambda: file.read_text() == "second1", "the undone write")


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
    assert "/shop/10 and 51 more): " in warning and "go on without it" in warning
    shop.ctl("put /shop/more 2 --wait")
    status = shop.ctl("rollout status web")
    assert re.search(r"next +etcd-pyctl put --retry ", status)
    number = re.search(r"app #(\d+): .* held", status)[1]
    assert "60 keys put back" in shop.ctl(f"rollout undo web --resource app --rollout {number} --keys"), (
        status
    )


def test_a_renamed_resource_does_not_try_the_failed_value_again_although_its_file_is_lost(shop, tmp_path):
    shop.ctl("put /shop/value bad")
    shop.await_status("#2: HALTED")
    (tmp_path / "refused").write_text("another word")  # An attempt would now leave the value in the file.
    (tmp_path / "app.conf").unlink()
    folder = tmp_path / shop.fleet.canary / "conf.d"
    (folder / "app.toml").rename(folder / "renamed.toml")
    shop.fleet.signal(shop.fleet.canary, signal.SIGHUP)
    shop.await_status("renamed #1: HALTED")
    wait_until((tmp_path / "app.conf").exists, "the lost file")
    assert (tmp_path / "app.conf").read_text() == "first"
    shop.ctl("rollout resume web --retry")
    shop.await_status("renamed #1: DONE")
    assert (tmp_path / "app.conf").read_text() == "bad"


@pytest.mark.parametrize(
    "repair", ["put /shop/value first --retry", "put /shop/value other --retry", "rollout undo web --keys"]
)
def test_a_failed_value_is_remembered_after_its_key_has_been_repaired(shop, repair):
    shop.ctl("put /other/more 1")
    shop.ctl("put /other/value bad")
    shop.ctl("copy /other/ /shop/ --yes")
    shop.await_status("#2: HALTED")
    shop.ctl(repair)
    shop.await_status("state    running")
    shop.await_status("DONE")
    said = shop.ctl("copy /other/ /production/ --yes")
    assert "in group web, as /shop/value; see `rollout history web`" in said
    assert ("as /shop/more" in said) == ("undo" in repair)


def test_the_revert_of_a_correction_brings_the_stopped_value_back_only_with_retry(shop, tmp_path):
    def revert(change, *options):
        return run_ctl(shop.url, "revert", "--change", str(change), "--yes", *options)

    def put(value):
        shop.ctl(f"put /shop/value {value} --wait")
        with Client(shop.url) as client:
            return client.get("/shop/value").mod_revision

    put("bad")
    shop.await_status("#2: HALTED")
    correction = put("first")
    assert revert(put("second"), "--wait").returncode == 0, "the correction itself has not failed"
    refused = revert(correction)
    assert refused.returncode == 7 and "/shop/value" in refused.stderr and "--retry" in refused.stderr
    assert "first" in shop.ctl("get /shop/value")
    (tmp_path / "refused").write_text("nothing")
    assert revert(correction, "--retry", "--wait").returncode == 0
    assert (tmp_path / "app.conf").read_text() == "bad"
