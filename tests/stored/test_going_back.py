"""`downgrade` beside the held and undone values of a fixture, whose agents are stopped."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from tests.integration.fleet_support import run_agent
from tests.limits import expiring
from tests.live import LiveServer
from tests.stored import holds
from tests.stored.content import Api
from tests.stored.packing import unpack
from tests.stored.stops import Stops
from tests.stored.test_fixtures import PROGRAMS, WITH_HELD_PARTS

ALL_IS_WELL = "You can now install"


@pytest.mark.parametrize("has_store", [True, False])
def test_downgrade_names_each_value_that_the_release_could_load(tmp_path, monkeypatch, has_store):
    unpack(WITH_HELD_PARTS[0], tmp_path)
    server = LiveServer(tmp_path, name="stops")
    stops = Stops(PROGRAMS, tmp_path, server.url)

    def downgrade(host, release):
        folder = stops.hosts[host].folder
        monkeypatch.chdir(folder)
        done = run_agent("--config", folder / "agent.toml", "downgrade", release, "--yes")
        return done.returncode, done.stdout + done.stderr

    if not has_store:
        with (stops.hosts["b"].folder / "agent.toml").open("a") as file:
            file.write(f'[backend]\nrequest_timeout = "{expiring(0.05)}s"\n')
    with server if has_store else nullcontext():
        for host, cure in (("lone", "revert --change"), ("b", "--keys" if has_store else "rollout status")):
            for release in ("0.4.0", "0.5.0", "0.6.0"):
                status, said = downgrade(host, release)
                assert status == 3 and "database shop is held" in said and cure in said, said
        assert "database wiki is held" in said

        (stops.hosts["b"].folder / "conf.d/parts.toml").unlink()
        status, said = downgrade("b", "0.5.0")
        assert (status, ALL_IS_WELL in said) == (3 if has_store else 0, False) and "pinned" in said

        # 0.5.0 keeps an undo that no program and no other part has touched.
        (stops.hosts["b"].folder / "conf.d/pinned.toml").unlink()
        status, said = downgrade("b", "0.5.0")
        assert (status, ALL_IS_WELL in said) == (0, False) and "warning: undone: " in said


@pytest.mark.parametrize("has_lease", [True, False])
def test_a_rollback_beside_a_leased_key_is_not_left_to_an_older_agent(tmp_path, monkeypatch, has_lease):
    (tmp_path / "agent").mkdir()
    with LiveServer(tmp_path) as server:
        agent, api = holds.agent_of(PROGRAMS, tmp_path, server.url), Api(server.url)
        agent.add_resource("app")
        path = agent.folder / "conf.d/app.toml"
        path.write_text(path.read_text().replace('["/value"]', '["/value", "/peer"]'))
        monkeypatch.chdir(agent.folder)

        def run(*arguments):
            return run_agent("--config", agent.folder / "agent.toml", *arguments, FIXTURE=str(agent.folder))

        lease = api.call("lease/grant", TTL=3600)["ID"] if has_lease else 0
        api.call("kv/put", key=b"/app/peer", value=b"up", lease=lease)
        for value, expected in ((b"good", 0), (b"bad", 3 if has_lease else 0), (b"better", 0)):
            api.call("kv/put", key=b"/app/value", value=value)
            run("once")
            done = run("downgrade", "0.5.0", "--yes")
            assert (done.returncode, ALL_IS_WELL in done.stdout) == (expected, value != b"bad")
