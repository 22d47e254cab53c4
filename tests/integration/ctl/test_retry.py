"""A stopped value goes out again only if its writer says so: `--retry`, and the fix of a commit."""

import json
import re
from types import SimpleNamespace

import pytest

from etcd_ctl import main
from tests.ctl import run_ctl
from tests.integration.ctl.test_terminal_output import on_terminal
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

RESOURCE = """
[resource]
prefix = "/shop"
keys = ["/"]
[[template]]
contents = "{{ getv('/host') }}:{{ getv('/port') }} {{ getv('/color') }}\\n"
dest = "FOLDER/app.conf"
[reload]
cmd = "cat FOLDER/app.conf >>FOLDER/loads && grep -qE '^(old:1|new:2) ' FOLDER/app.conf"
"""
FIRST = {"host": "old", "port": 1, "color": "red"}


@pytest.fixture(params=["in a group", "alone"])
def shop(request, tmp_path):
    with start_server("etcd-py", tmp_path) as server, AgentFleet(tmp_path, 1, [server.url]) as fleet:

        def ctl(command):
            done = run_ctl(server.url, *command.split())
            return done.returncode, done.stdout + done.stderr

        def commit(options="", **values):
            (tmp_path / "shop.json").write_text(json.dumps(FIRST | values))
            return ctl(f"apply {tmp_path}/shop.json --nested --prefix /shop/ --yes --wait {options}")

        def loads():
            return (tmp_path / "loads").read_text().splitlines() if (tmp_path / "loads").exists() else []

        folder = tmp_path / fleet.canary
        (folder / "conf.d/app.toml").write_text(RESOURCE.replace("FOLDER", str(tmp_path)))
        if request.param == "alone":
            settings = folder / "agent.toml"
            settings.write_text(re.sub(r"(?m)^group = .*$", "", settings.read_text()))
        for key, value in FIRST.items():
            ctl(f"put /shop/{key} {value}")
        fleet.start(fleet.canary)
        wait_until(lambda: loads() and ctl("fleet")[0] == 0, "the first files")
        yield SimpleNamespace(ctl=ctl, commit=commit, loads=loads, url=server.url)


def test_only_a_put_with_the_option_completes_a_rolled_back_write(shop):
    status, said = shop.ctl("put /shop/port 1 --retry")
    assert status == 7 and "nothing was written" in said
    assert shop.ctl("put /shop/host new --wait")[0] != 0
    status, said = shop.ctl("put /shop/color green --wait")
    assert status == 0 and "a write is held (/shop/host)" in said and "--retry" in said
    assert shop.loads() == ["old:1 red", "new:1 red", "old:1 red", "old:1 green"]
    status, said = shop.ctl("put /shop/port 2 --retry --wait")
    assert status == 0 and "the stopped values of /shop/host go out again" in said, said
    assert shop.loads()[4:] == ["new:2 green"]


def test_a_retry_without_a_value_can_wait_for_its_result(shop):
    assert shop.ctl("put /shop/host new --wait")[0] != 0
    status, said = shop.ctl("put --retry --ignore-value --ignore-lease --wait -- /shop/host")
    assert status == 8, said
    assert shop.loads() == ["old:1 red", *2 * ["new:1 red", "old:1 red"]]
    assert shop.ctl("put /shop/host old --wait")[0] == 0
    assert shop.ctl("put --ignore-value --wait /shop/color")[0] == 0


def test_a_commit_is_refused_beside_a_stopped_value_unless_it_is_the_fix(shop):
    assert shop.commit(host="typo", port=2)[0] != 0
    status, said = shop.commit(host="typo", port=2, color="green")
    assert status == 7 and "still have a stopped value" in said and "/shop/host" in said
    assert shop.ctl("get /shop/color --print-value-only")[1] == "red\n"
    status, said = shop.commit(host="new", port=2)
    assert status == 0, said
    assert shop.loads() == ["old:1 red", "typo:2 red", "old:1 red", "new:2 red"]


def test_each_fix_of_a_commit_goes_out(shop):
    for color in ("green", "blue"):
        assert shop.commit(host="typo", color=color)[0] != 0
        status, said = shop.commit(color=color)
        assert status == 0 and shop.loads()[-1] == f"old:1 {color}", said


def test_a_commit_fixes_the_commits_that_have_failed_together(shop):
    assert shop.commit(host="typo", color="green")[0] != 0
    status, said = shop.commit(host="typo", color="blue")
    assert status != 0 and "revert --change" not in said
    status, said = shop.commit(color="blue")
    assert status == 0 and shop.loads()[-1] == "old:1 blue", said


def test_the_advice_after_two_bad_commits_ends_the_stop(shop):
    assert shop.commit(host="typo", color="green")[0] != 0
    status, said = shop.commit(host="typo2", color="green")
    advice = re.search("(?m)^next: etcd-pyctl (.*)", said)[1]
    assert status != 0 and not advice.startswith("revert"), said
    if advice.startswith("put --retry"):
        shop.ctl(advice)
        wait_until(lambda: shop.loads()[-1] == "old:1 green", "the good value")
    assert shop.ctl("put /shop/host old --retry --wait")[0] == 0 and shop.loads()[-1] == "old:1 green"
    assert shop.loads().count("typo2:1 green") == 1


def test_a_commit_with_the_option_takes_the_stopped_value_along(shop):
    assert shop.commit(host="new")[0] != 0
    status, said = shop.commit("--retry", host="new", port=2)
    assert status == 0 and shop.loads()[-1] == "new:2 red", said


def test_wait_learns_of_a_rollback_at_once_and_get_tells_a_person(shop):
    status, said = shop.ctl("put /shop/host new --wait --timeout 15s")
    assert status != 0 and re.search("^(failed|undone): ", said, re.MULTILINE), said
    assert shop.ctl("get /shop/host --print-value-only") == (0, "new\n")
    for key, is_stopped in (("host", True), ("port", False)):
        shown = on_terminal(main, ["--endpoints", shop.url, "get", f"/shop/{key}"])
        assert ("a value is stopped" in shown) is is_stopped, shown
