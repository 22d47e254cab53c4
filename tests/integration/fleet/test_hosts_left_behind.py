"""Commands tell a broken or stopped host from a bad value. The agents are real."""

import re
import shlex
import signal

import pytest

from etcd_fleet.operator import stopped_hosts
from tests import markdown
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

HOSTS = WELL, OTHER = "h00", "h01"
CHECK = """
[check]
cmd = "date +%N; test ! -e FOLDER/broken && ! grep -q INVALID {{src}}"
"""


@pytest.fixture
def store(tmp_path):
    with start_server("etcd-py", tmp_path) as server:
        run_ctl(server.url, "put", "/app/value", "first")
        yield server.url


@pytest.fixture
def fleet(tmp_path, store):
    with AgentFleet(tmp_path, 2, [store]) as fleet:
        for host in HOSTS:
            with (tmp_path / host / "conf.d/app.toml").open("a") as file:
                file.write(CHECK.replace("FOLDER", str(tmp_path / host)))
            settings = tmp_path / host / "agent.toml"
            settings.write_text("plan.enabled = true\n" + settings.read_text())
        yield fleet


def wait_for(fleet, store, pattern):
    def shown():
        return run_ctl(store, "fleet").stdout

    wait_until(lambda: re.search(pattern, shown(), re.DOTALL), lambda: shown() + fleet.log(OTHER))


@pytest.mark.parametrize("is_new", [True, False])
def test_a_host_that_fails_with_any_value_refuses_no_check(tmp_path, store, fleet, is_new):
    if is_new:
        (tmp_path / OTHER / "broken").touch()
    for host in HOSTS:
        fleet.start(host)
    wait_for(fleet, store, "APPLIED.*" + ("FAILED" if is_new else "APPLIED"))
    (tmp_path / OTHER / "broken").touch()

    bad = run_ctl(store, "put", "/app/value", "INVALID", "--check")
    assert bad.returncode and f"refused by {WELL};" in bad.stderr, bad.stderr
    good = run_ctl(store, "put", "/app/value", "second", "--check")
    assert good.returncode == 0 and f"without this change too: {OTHER};" in good.stderr, good.stderr

    (tmp_path / WELL / "broken").touch()
    assert run_ctl(store, "put", "/app/value", "untested", "--check").returncode


def test_a_bad_value_in_the_store_excuses_no_other_bad_value(tmp_path, store, fleet):
    resource = tmp_path / OTHER / "conf.d/app.toml"
    resource.write_text(resource.read_text().replace("INVALID", "NOTHING"))
    for host in HOSTS:
        fleet.start(host)
    wait_for(fleet, store, "APPLIED.*APPLIED")
    run_ctl(store, "put", "/app/value", "INVALID")
    done = run_ctl(store, "put", "/app/value", "INVALID too", "--check")
    assert done.returncode and f"refused by {WELL};" in done.stderr, done.stderr


def test_the_recipe_for_a_password_succeeds_only_when_all_hosts_have_it(tmp_path, store, fleet, monkeypatch):
    monkeypatch.setattr(stopped_hosts, "MOMENT_S", 0.0)
    section = markdown.section(markdown.read("docs/how-to/application.md"), "Rotating the password")
    (line,) = markdown.blocks(section)[0].text.splitlines()
    words = shlex.split(line.replace("/shop/databases/main --seal", "/app/value app_green"))[2:]
    settings = tmp_path / OTHER / "agent.toml"
    settings.write_text(settings.read_text().replace('"web"', '"jobs"'))
    for host in HOSTS:
        fleet.start(host)
    wait_for(fleet, store, "APPLIED.*APPLIED")
    fleet.signal(OTHER, signal.SIGTERM)
    wait_for(fleet, store, "1 alive")

    done = run_ctl(store, *words)
    assert done.returncode == 8 and f"no running agent: {OTHER}" in done.stdout, done.stdout + done.stderr
    fleet.restart(OTHER)
    wait_for(fleet, store, "2 alive")
    assert run_ctl(store, *words).returncode == 0
    assert all("app_green" in fleet.content(host) for host in HOSTS)
