"""What the agent sees of a real HAProxy that others have changed or started."""

from __future__ import annotations

import socket
from pathlib import Path

from etcd_agent.model.results import Applied
from tests.plugin_support import plugin_module, resource_of
from tests.service_support import needs, running
from tests.waiting import wait_until
from tests.web_site import HAPROXY, site_of

pytestmark = needs(HAPROXY)


def test_a_change_through_the_socket_is_drift_and_a_draining_worker_is_none(tmp_path: Path) -> None:
    control = plugin_module("haproxy.control")
    with site_of("haproxy", tmp_path) as site:
        site.start(
            {
                "/frontends/web/bind": site.address,
                "/frontends/web/backend": "app",
                "/backends/app/servers/a": site.a.address,
            }
        )
        with socket.create_connection(("127.0.0.1", site.port)) as unfinished:
            unfinished.sendall(b"GET / HTTP/1.1\r\n")
            assert site.change({"/backends/app/servers/b": site.b.address}).findings.drift == ()
        control.ask(f"{tmp_path}/admin.sock", "set server app/a state maint")
        outcome = site.change({})
        assert not outcome.reloaded and "haproxy: app/a: " in outcome.findings.drift[0]


def test_an_old_process_that_still_listens_is_noticed(tmp_path: Path) -> None:
    conf = tmp_path / "haproxy.cfg"
    conf.write_text(f"global\n stats socket {tmp_path}/admin.sock level admin\n maxconn 10\n nbthread 1\n")
    resource = resource_of("haproxy", {"conf": str(conf), "pid": f"{tmp_path}/pid"})

    def observed():
        return plugin_module("haproxy").agent_observe(resource=resource, applied=Applied(1, (), ()))

    with running(HAPROXY, "-f", conf):
        wait_until(lambda: observed().is_running, "the start")
        assert observed().outdated == ""
        with running(HAPROXY, "-f", conf):
            wait_until(lambda: "an older process" in observed().outdated, "the second process")
