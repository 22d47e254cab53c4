"""A stopped value stays out despite a revert, `--sync-only`, or a host that leaves its group."""

import re
import signal
from types import SimpleNamespace

import pytest

from etcd_client import Client, changelog
from etcd_client.admin.permissions import Span
from etcd_ctl.console.asking import Declined, Question
from etcd_ctl.console.bulk import answer_revert
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

RESOURCE = """
[resource]
keys = ["/shop"]
[[template]]
contents = "{{ getv('/shop/value', 'bad') }} {{ getv('/shop/more', '') }}"
dest = "HOST/app.conf"
[reload]
cmd = "! grep -q bad HOST/app.conf"
"""
with_and_without_a_group = pytest.mark.parametrize(
    "shop", [True, False], ids=["group", "alone"], indirect=True
)


def leave_group(host):
    settings = host / "agent.toml"
    settings.write_text(re.sub(r"(?s)\[rollout\].*?\n\n", "", settings.read_text()))


@pytest.fixture
def shop(tmp_path, request):
    """The agent of h00 runs, and fails with a value that has "bad" in it, or with none. h01 has no agent."""
    with (
        start_server("etcd-py", tmp_path) as server,
        AgentFleet(tmp_path, 2, [server.url]) as fleet,
        Client(server.url) as client,
    ):

        def ctl(*words):
            return run_ctl(server.url, *map(str, words))

        def write(*words, fails=False):
            """Returns the revision of the write, once the host has applied it or has stopped it."""
            before = client.range("/shop/value").revision
            assert (ctl(*words, "--wait").returncode != 0) == fails
            return (
                changelog.net_changes(client, [Span(words[1].encode())], before + 1)
                .popitem()[1]
                .kv.mod_revision
            )

        for name in fleet.names:
            host = tmp_path / name
            (host / "conf.d/app.toml").write_text(RESOURCE.replace("HOST", str(host)))
            if not getattr(request, "param", True):
                leave_group(host)
        client.put("/shop/value", "first")
        fleet.start("h00")
        wait_until(lambda: "APPLIED" in ctl("fleet").stdout, "the first value")
        write("put", "/shop/more", "0")
        yield SimpleNamespace(ctl=ctl, write=write, client=client, fleet=fleet)


@with_and_without_a_group
@pytest.mark.parametrize(
    "mistake",
    [[("put", "/shop/value", "bad")], [("put", "/shop/value", "bad")] * 2, [("del", "/shop/value")]],
    ids=["put", "repeated-put", "deletion"],
)
def test_no_revert_brings_it_back(shop, mistake):
    stopped = [shop.write(*words, fails=True) for words in mistake][-1]
    correction = shop.write("put", "/shop/value", "mended")
    other = shop.write("put", "/shop/more", "1")
    for options in (("--change", correction), ("/shop/", "--to", stopped)):
        refused = shop.ctl("revert", *options, "--yes")
        assert refused.returncode == 7 and re.search("/shop/value .* --retry", refused.stderr), refused.stderr
    with pytest.raises(Declined, match="/shop/value"):
        answer_revert(Question(shop.client, {"revisions": [correction]}))
    assert shop.client.get("/shop/value").value == b"mended"

    assert answer_revert(Question(shop.client, {"revisions": [other]}))["parts"]
    assert shop.ctl("revert", "--change", other, "--yes", "--wait").returncode == 0
    assert shop.ctl("revert", "--change", correction, "--yes", "--retry").returncode == 0


@with_and_without_a_group
def test_the_stopped_write_itself_and_good_writes_can_be_reverted(shop, tmp_path):
    good = shop.write("put", "/shop/value", "second")
    stopped = shop.write("put", "/shop/value", "bad", fails=True)
    assert answer_revert(Question(shop.client, {"revisions": [stopped]}))["parts"]
    assert shop.ctl("revert", "--change", stopped, "--yes", "--wait").returncode == 0
    assert shop.ctl("revert", "/shop/", "--to", good - 1, "--yes", "--wait").returncode == 0
    assert (tmp_path / "h00/app.conf").read_text() == "first 0"


def test_sync_only_writes_the_last_good_value_instead(shop, tmp_path):
    shop.write("put", "/shop/value", "bad", fails=True)
    shop.write("put", "/shop/more", "1")
    assert shop.fleet.run("h01", "once", "--sync-only").returncode == 0
    assert (tmp_path / "h01/app.conf").read_text() == "first 1"
    shop.write("put", "/shop/value", "mended")
    assert shop.fleet.run("h01", "once", "--sync-only").returncode == 0
    assert (tmp_path / "h01/app.conf").read_text() == "mended 1"


def test_a_running_agent_with_sync_only_takes_an_undone_value_out_of_its_files(shop, tmp_path):
    def await_file(text):
        wait_until(lambda: file.exists() and file.read_text() == text, text)

    file, settings = tmp_path / "h01/app.conf", tmp_path / "h01/agent.toml"
    settings.write_text("sync_only = true\ninterval = 1\n" + settings.read_text())
    shop.fleet.start("h01")
    shop.write("put", "/shop/value", "second")
    await_file("second 0")
    assert shop.ctl("rollout", "undo", "web", "--yes", "--no-keys").returncode == 0
    await_file("first 0")


@pytest.mark.parametrize("command", ["status", "history"])
def test_a_mistyped_group_is_not_reported_as_well(shop, command):
    mistyped = shop.ctl("rollout", command, "wbe")
    assert mistyped.returncode == 1 and "living hosts are in: web" in mistyped.stderr
    assert shop.ctl("rollout", command, "web").returncode == 0


def test_a_retry_does_not_warn_of_the_write_that_it_sends_out(shop):
    shop.ctl("rollout", "halt", "web")
    shop.ctl("put", "/shop/value", "bad")
    shop.ctl("put", "/shop/more", "1")
    shop.ctl("rollout", "resume", "web")
    wait_until(lambda: shop.ctl("rollout", "status", "web").stdout.count("is held") == 2, "both stops")
    warning = shop.ctl("put", "/shop/more", "1", "--retry").stderr.partition("Warning")[2]
    assert "/shop/value" in warning and "/shop/more" not in warning


@pytest.mark.parametrize("is_template", [False, True], ids=["key", "template"])
def test_a_host_that_leaves_its_group_keeps_an_undone_change_out(shop, tmp_path, is_template):
    host = tmp_path / "h00"
    if is_template:
        resource = host / "conf.d/app.toml"
        resource.write_text(resource.read_text().replace('contents = "', 'contents = "new '))
        shop.fleet.signal("h00", signal.SIGHUP)
        wait_until(lambda: "#3: DONE" in shop.ctl("rollout", "status", "web").stdout, "the template")
    else:
        shop.write("put", "/shop/value", "wrong")
    assert shop.ctl("rollout", "undo", "web", "--yes", "--no-keys").returncode == 0
    wait_until(lambda: "is held" in shop.fleet.run("h00", "status").stdout, "the undo")
    leave_group(host)
    shop.fleet.restart("h00", signal.SIGTERM)
    shop.client.put("/shop/more", "1")
    wait_until(lambda: (host / "app.conf").read_text().endswith("1"), "the next write")
    assert (host / "app.conf").read_text() == "first 1"
    assert shop.fleet.run("h00", "apply", "--force", "app").returncode == 0
    assert (host / "app.conf").read_text() == ("new first 1" if is_template else "wrong 1")
