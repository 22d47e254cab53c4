"""`apply --wait` and `copy --wait` answer for all keys that they describe, not only for those they write."""

from __future__ import annotations

import json
import re

import pytest

from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

RESOURCE = """
[resource]
layers = ["/default", "/shop/NAME"]
[[template]]
contents = "{{ getv('/value') }} {{ getv('/more', '') }}"
dest = "FOLDER/NAME.conf"
"""


@pytest.fixture(scope="module")
def ctl(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fleet")
    with start_server("etcd-py", folder) as server, AgentFleet(folder, 1, [server.url]) as fleet:

        def ctl(command, status=0):
            done = run_ctl(server.url, *command.split())
            assert status in (None, done.returncode), (command, done)
            return done.stdout

        for name in ("app", "web"):
            text = RESOURCE.replace("NAME", name).replace("FOLDER", str(folder))
            (folder / fleet.canary / f"conf.d/{name}.toml").write_text(text)
        ctl("put /default/value default")
        fleet.start(fleet.canary)
        wait_until(lambda: ctl("fleet", None).endswith("2 APPLIED\n"), "the first files")
        yield ctl


@pytest.mark.parametrize("command", ["apply", "copy"])
def test_what_an_earlier_run_has_written_must_run_too(ctl, command, tmp_path):
    def deploy(status, options="", **values):
        path = tmp_path / "settings.json"
        path.write_text(json.dumps({name: {"value": value} for name, value in values.items()}))
        apply = f"apply {path} --nested --yes --prefix"
        ctl(f"{apply} /source/ --prune")
        start = apply if command == "apply" else "copy --yes /source/"
        return ctl(f"{start} /shop/ --wait {options}", status)

    deploy(0, app="first", web="first")
    ctl("rollout undo web --yes --no-keys")
    ctl("rollout status web --wait", 6)
    assert "rollout resume web" in deploy(8, app="corrected", web="first")
    ctl("rollout resume web --retry")
    deploy(0, app="corrected", web="first")

    deploy(0, "--prune", app="corrected")
    ctl("rollout undo web --yes --no-keys")
    deploy(8, "--prune", app="corrected")
    ctl("rollout resume web --retry")
    deploy(0, "--prune", app="corrected")


def test_a_write_that_withdraws_a_part_of_a_rollout_is_listed(ctl):
    ctl("rollout halt web")
    for command in (
        "put /shop/app/value 1 -m changed",
        "put /shop/app/more 2 -m added",
        "del /shop/app/more -m removed",
    ):
        ctl(command)
        note = command.split()[-1]
        wait_until(lambda note=note: note in ctl("rollout history web"), "the change")
    ctl("rollout resume web")


@pytest.mark.parametrize("is_one_change", [True, False])
def test_the_advice_of_an_undo_puts_back_the_keys_of_two_resources(ctl, tmp_path, is_one_change):
    ctl("rollout status web --wait")
    before = ctl("get --prefix /shop/ --print-value-only")
    ctl("rollout halt web")
    if is_one_change:
        (tmp_path / "keys.json").write_text('{"app": {"value": "both"}, "web": {"value": "both"}}')
        ctl(f"apply {tmp_path}/keys.json --nested --yes --prefix /shop")
    else:
        ctl("put /shop/app/value each")
        ctl("put /shop/web/value each")
    wait_until(lambda: ctl("rollout status web", None).count(": HALTED") == 2, "both rollouts")
    commands = re.findall(r"(rollout undo .*?--keys)", ctl("rollout undo web"))
    assert len(commands) == 2 - is_one_change
    for command in commands:
        assert "--rollout" in command
        ctl(command)
    assert ctl("get --prefix /shop/ --print-value-only") == before
    ctl("rollout resume web")
    ctl("rollout status web --wait")


@pytest.mark.parametrize("options", ["--resource app", "--resource app --to {}", ""])
def test_the_advice_of_an_undo_leaves_a_later_change_of_another_resource(ctl, options):
    good = f"good{len(options)}"
    ctl(f"put /shop/app/value {good} --wait")
    number = re.search(r"app #(\d+)", ctl("rollout status web --resource app", None))[1]
    ctl("put /shop/app/value bad --wait")
    output = ctl(f"rollout undo web --yes {options.format(number)}")
    ctl("rollout status web --wait", 6)
    ctl("rollout halt web")
    ctl(f"put /shop/web/value {good} -m later-{good}")
    wait_until(lambda: f"later-{good}" in ctl("rollout history web"), "the later change")
    ctl(re.search(r"(rollout undo .*) puts them back", output)[1])
    ctl("rollout resume web")
    for name in ("app", "web"):
        assert ctl(f"get /shop/{name}/value --print-value-only") == f"{good}\n"
    ctl("rollout status web --wait", None)
