"""Agents of a group that restart with other built-in templates and rules leave their files alone."""

import json
import re
import signal

from etcd_agent.disk.locks import is_locked
from etcd_client import Client
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

PLUGIN = """
from etcd_agent import hookimpl, refuse_change, templates_beside

agent_register_templates = templates_beside(__file__, "shape")


def form(view):
    if "{release}" == "new" and view.getv("/app/value") == "weak":
        refuse_change("the value is weak")
    return view.getv("/app/value")


@hookimpl
def agent_register_functions(register):
    register("form", form)
"""


def install(fleet, release):
    """Stop the agents, give them the plugin of a release, and start them as after an upgrade."""
    for name in fleet.names:
        host = fleet.folder / name
        if name in fleet.pids:
            fleet.signal(name, signal.SIGTERM)
            wait_until(lambda host=host: not is_locked(str(host / "state")), "the end of the agent")
            record = host / "state/resources/app/service.json"
            record.write_text(json.dumps(json.loads(record.read_text()) | {"release": "0.0.1"}))
        template = release + " {{ form() }} {{ getv('/app/leader') }}\n"
        write_tree(
            host / "plugins.d", {"shape.py": PLUGIN.format(release=release), "templates/a.j2": template}
        )
    fleet.start(*fleet.names)


def test_files_stay_and_neither_a_failover_nor_an_undo_is_refused(tmp_path):
    with (
        start_server("etcd-py", tmp_path) as server,
        AgentFleet(tmp_path, 2, [server.url]) as fleet,
        Client([server.url]) as client,
    ):

        def ctl(command):
            done = run_ctl(server.url, *command.split())
            return done.stdout + done.stderr

        def shows(command, pattern):
            wait_until(lambda: re.search(pattern, ctl(command)), lambda: ctl(command) + fleet.log("h00"))

        def have(text):
            wait_until(
                lambda: {fleet.content(name) for name in fleet.names} == {text}, lambda: fleet.log("h00")
            )

        for name in fleet.names:
            resource = tmp_path / name / "conf.d/app.toml"
            resource.write_text(resource.read_text().replace("app.j2", "shape:a.j2"))
        lease = client.lease(600)
        client.put("/app/value", "weak")
        client.put("/app/leader", "a", lease=lease)
        client.put("/app/beat", "1", lease=lease)
        install(fleet, "old")
        shows("rollout status web", "#1: DONE")
        have("old weak a\n")
        reloads = fleet.events

        client.put("/app/beat", "2", lease=lease)
        install(fleet, "new")
        shows("doctor", "the next change of app on h00, app on h01 will be refused")
        client.put("/app/beat", "3", lease=lease)
        for name in fleet.names:
            assert fleet.run(name, "apply", "app").returncode == 0
            assert "the value is weak" in fleet.run(name, "status").stdout
        assert "#1: DONE" in ctl("rollout status web --wait")
        have("old weak a\n")
        assert fleet.events == reloads

        client.put("/app/leader", "b", lease=lease)
        have("new weak b\n")
        client.put("/app/value", "strong")
        shows("rollout status web", "#2: DONE")
        have("new strong b\n")
        ctl("rollout undo web --yes")
        have("new weak b\n")
