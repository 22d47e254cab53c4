"""Agents with a real nginx each, in a store with users: a bad change, a new host, a dead backend during the
halt and during a bake, undo, a move from blue to green, and a new template. An administrator runs the
commands on a machine without an agent."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
from contextlib import ExitStack

import pytest
import requests

from etcd_client import Client, PermissionDenied, changelog, ops
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet, run_agent
from tests.limits import with_agent_limits
from tests.plugin_load import NGINX
from tests.servers import free_ports, start_server, stores_of_plugins
from tests.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="needs nginx")

AGENT = """state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
nodes = ["{url}"]
username = "{name}"
password_file = "{folder}/password"
[host]
id = "{name}"
[http]
listen = "127.0.0.1:{metrics}"
[report]
enabled = true
[rollout]
group = "web"
canary = 0
bake = "0s"
on_failure = "halt"
max_concurrent = "50%"
waves = [{{ hosts = 1, bake = "1s", pause = true }}, "100%"]
"""
RESOURCE = """[resource]
keys = ["/app", "/services"]
[[template]]
src = "app.j2"
dest = "{folder}/app.conf"
[reload]
cmd = "kill -HUP $(cat {folder}/pid) && sleep 0.2"
[health]
http = "http://127.0.0.1:{port}/"
retries = 1
interval = "200ms"
[rollout]
urgent = ["/services", "/app/upstreams/*/servers"]
"""
TEMPLATE = """{% set servers = ls('/app/upstreams/' + getv('/app/site') + '/servers') %}
location = /site { return {{ 200 if servers else 502 }}
    "{{ getv('/app/site') }}: {{ servers | join(' ') }}"; }
location / { return {{ getv('/app/status') }}
    "{{ getv('/app/text') }}: {{ ls('/services') | join(' ') }}"; }"""
MAIN = """pid {folder}/pid; error_log {folder}/error.log; daemon off; events {{}}
http {{
  access_log off; client_body_temp_path {folder}/t; proxy_temp_path {folder}/t; fastcgi_temp_path {folder}/t;
  uwsgi_temp_path {folder}/t; scgi_temp_path {folder}/t;
  server {{ listen 127.0.0.1:{port}; include {folder}/app*.conf; }}
}}
"""
USERS = (
    "user add root:secret, user grant-role root root, user add ann:secret, role add ann, "
    "role grant-permission ann read --prefix /_agents/, user grant-role ann ann, auth enable"
)


class Site:
    def __init__(self, fleet, url, stack):
        self.fleet, self.url = fleet, url
        self.ports = dict(zip(fleet.names, free_ports(4), strict=True))
        self.metrics = dict(zip(fleet.names, free_ports(4), strict=True))
        for name, port in self.ports.items():
            folder = fleet.folder / name
            facts = {"folder": folder, "url": url, "name": name, "port": port, "metrics": self.metrics[name]}
            files = {"agent.toml": with_agent_limits(AGENT), "conf.d/app.toml": RESOURCE, "nginx.conf": MAIN}
            for path, text in files.items():
                (folder / path).write_text(text.format(**facts))
            (folder / "templates/app.j2").write_text(TEMPLATE)
            (folder / "password").touch(0o600)
            (folder / "password").write_text("secret")
            nginx = stack.enter_context(
                subprocess.Popen([NGINX, "-e", "stderr", "-c", folder / "nginx.conf"])
            )
            stack.callback(nginx.terminate)
            script = self.run("--config", str(fleet.config(name)), "roles", user=None).stdout
            for line in script.splitlines():
                condition, _, rest = line.rpartition(" >/dev/null 2>&1 || ")
                if condition and run_ctl(url, *shlex.split(condition)[1:]).returncode == 0:
                    continue
                command, _, password_file = rest.partition(" < ")
                if words := shlex.split(command, comments=True)[1:]:
                    assert run_ctl(url, *words, stdin=b"secret" if password_file else b"").returncode == 0

    def run(self, *arguments, user="root:secret"):
        return run_agent(*arguments, ETCDCTL_ENDPOINTS=self.url, **({"ETCDCTL_USER": user} if user else {}))

    def answers(self, path=""):
        urls = (f"http://127.0.0.1:{self.ports[name]}/{path}" for name in self.fleet.pids)
        return sorted(requests.get(url, timeout=WAIT_S).text for url in urls)

    def serve(self, *answers, path=""):
        try:
            wait_until(lambda: self.answers(path) == sorted(answers), f"the answers {answers}")
        except AssertionError as error:
            logs = "\n".join(self.fleet.log(name)[-1500:] for name in self.fleet.pids)
            raise AssertionError(
                f"{self.answers(path)}\n{self.run('rollout', 'status', 'web').stdout}\n{logs}"
            ) from error

    def result(self):
        """The exit status of a pipeline's wait, and the state of the rollout."""
        done = self.run("rollout", "status", "web", "--wait", "--json", "--timeout", "90s")
        (rollout,) = json.loads(done.stdout)["rollouts"]
        return done.returncode, rollout["state"]

    def promote(self):
        assert self.result() == (6, "paused")
        assert self.run("rollout", "promote", "web").returncode == 0


@pytest.mark.parametrize("kind", stores_of_plugins())
def test_a_bad_day(kind, tmp_path):
    with ExitStack() as stack:
        (tmp_path / "hosts").mkdir()
        server = stack.enter_context(start_server(kind, tmp_path, flags=["--bcrypt-cost", "4"]))
        fleet = stack.enter_context(AgentFleet(tmp_path / "hosts", 4, [server.url]))
        site = Site(fleet, server.url, stack)
        for words in USERS.split(", "):
            assert run_ctl(server.url, *words.split()).returncode == 0
        client = stack.enter_context(Client(server.url, user="root", password="secret"))
        backends = {name: client.lease(600) for name in "abc"}
        for name, lease in backends.items():
            client.put(f"/services/{name}", "", lease=lease)
        put = site.run(
            "put", "/app/status=200", "/app/text=one", "/app/site=blue", "/app/upstreams/blue/servers/b1="
        )
        assert put.returncode == 0 and "No host has checked" in put.stderr
        fleet.start(*fleet.names[:3])
        wait_until(lambda: "one: a b c" in site.answers(), "the first host")
        site.promote()
        assert site.result() == (0, "done")
        site.serve(*["one: a b c"] * 3)

        # The first host rolls the change back. A new one gets the last good keys, even after a compaction.
        client.compact(client.put("/app/status", "500").revision)
        assert site.result() == (6, "halted")
        shown = site.run("rollout", "status", "web", user="ann:secret")
        assert shown.returncode == 6 and "only an administrator may read the old value" in shown.stdout
        shown = site.run("rollout", "status", "web")
        assert "next     etcd-py-agent rollout undo web --resource app" in shown.stdout
        pages = "".join(
            requests.get(f"http://127.0.0.1:{site.metrics[each]}/metrics", timeout=WAIT_S).text
            for each in fleet.pids
        )
        assert 'etcd_agent_rollout_state{group="web",resource="app",state="halted"} 1.0' in pages
        fleet.start(fleet.names[3])
        site.serve(*["one: a b c"] * 4)
        backends["c"].revoke()
        site.serve(*["one: a b"] * 4)
        assert site.result() == (6, "halted")
        shown = site.run("fleet")
        assert shown.returncode == 6 and "4 resources: 3 APPLIED, 1 ROLLED_BACK" in shown.stdout
        with Client(server.url, user="ann", password="secret") as ann:
            assert not any(re.search(rb"\bone", kv.value) for kv in ann.get_prefix("/_agents/").kvs)
            with pytest.raises(PermissionDenied):
                ann.get_prefix("/_last_good/")
        assert site.run("rollout", "undo", "web", user="ann:secret").returncode == 1

        undone = site.run("rollout", "undo", "web", "--keys")
        assert "~ /app/status\n1 key put back" in undone.stdout, undone.stderr
        assert site.result() == (0, "done") and client.get("/app/status").value == b"200"

        # A backend ends while a change bakes; that change is then undone.
        client.put("/app/text", "two")
        site.serve("two: a b", *["one: a b"] * 3)
        backends["b"].revoke()
        site.serve("two: a", *["one: a"] * 3)
        assert site.result() == (6, "paused")
        assert "--keys puts them back" in site.run("rollout", "undo", "web").stdout
        site.serve(*["one: a"] * 4)
        assert site.run("rollout", "resume", "web", "--retry").stdout.startswith("group web goes on")
        site.serve("two: a", *["one: a"] * 3)
        site.promote()
        assert site.result() == (0, "done")
        site.serve(*["two: a"] * 4)
        waited = site.run("rollout", "status", "web", "--wait", user="ann:secret")
        assert waited.returncode == 6 and "may read none of its keys" in waited.stderr
        grant = "--user root:secret role grant-permission ann read --prefix /app/"
        assert run_ctl(server.url, *grant.split()).returncode == 0
        waited = site.run("rollout", "status", "web", "--wait", user="ann:secret")
        assert waited.returncode == 0 and "may not read 1 subtree such as /services" in waited.stderr
        lines = site.run("rollout", "history", "web").stdout.splitlines()
        assert "/app/status" in lines[2] and "completed  4/4" in lines[-1], lines
        from_blue_to_green(site, client)
        a_new_template(site, backends["a"])


def from_blue_to_green(site, client):
    """One transaction with urgent keys. The pause outlasts a restart, and the undo follows the completion."""
    fleet, blue, green = site.fleet, "blue: b1", "green: g1"
    switch = [ops.put("/app/site", "green"), ops.put("/app/upstreams/green/servers/g1", "")]
    client.txn(success=[*switch, ops.delete("/app/upstreams/blue/servers/b1")])
    assert site.result() == (6, "paused")
    (rollout,) = json.loads(site.run("rollout", "status", "web", "--json").stdout)["rollouts"]
    (first,) = rollout["exposed"]
    assert len(rollout["versions"]["last good"]) == 3
    assert rollout["author"] == "root" or not changelog.records_authors(client)
    fleet.restart(first, signal.SIGTERM)
    wait_until(lambda: fleet.log(first).count("ready: ") == 2, "its first pass")
    assert site.result() == (6, "paused")
    assert site.answers("site") == [blue, blue, blue, green]
    assert site.run("rollout", "promote", "web", "--all").returncode == 0
    assert site.result() == (0, "done") and site.answers("site") == [green] * 4
    assert site.run("rollout", "undo", "web", "--yes", "--keys").returncode == 0
    assert site.result() == (0, "done")
    site.serve(*[blue] * 4, path="site")


def a_new_template(site, backend):
    """Waiting hosts follow urgent keys with the old one, and the undo brings it back."""
    for name in site.fleet.names:
        (site.fleet.folder / name / "templates/app.j2").write_text(
            TEMPLATE.replace("text') }}:", "text') }}!")
        )
        site.fleet.signal(name, signal.SIGHUP)
    site.serve("two! a", *["two: a"] * 3)
    backend.revoke()
    site.serve("two! ", *["two: "] * 3)
    assert site.result() == (6, "paused")
    assert site.run("rollout", "undo", "web").returncode == 0
    site.serve(*["two: "] * 4)
