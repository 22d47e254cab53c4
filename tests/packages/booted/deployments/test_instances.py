"""Instances that register behind the first hour's nginx, and a script that writes plain keys.

Each host has an instance of the services `app` and `wiki`. The upstream `plain` has the script's server.
"""

import time
from contextlib import ExitStack, contextmanager
from itertools import pairwise

import pytest

from tests import markdown
from tests.packages.booted.deployments.deployment import MEMBERS, STATES, at_once
from tests.packages.booted.first_hour import PAGE, follow_blocks

REGISTERING = markdown.section(markdown.read("docs/how-to/services.md"), "Registering a service")
GRANT = next(each for each in markdown.code(REGISTERING) if each.startswith("etcd-pyctl grant"))
PORTS = {"app": 8080, "wiki": 8081}
SITES = (*PORTS, "plain")
PLAIN = "/nginx/upstreams/plain/servers/1"
ALL, WITHOUT_M3 = "m1,m2,m3", "m1,m2"
MOST_S = 3
"""From a registration's key to each host."""
PUT_EVERY_S = 2

UPSTREAMS = """
upstream wiki { server 127.0.0.1:8008; }
upstream plain { server 127.0.1.1:8010; }
server { listen 8010; return 200 $server_addr; }
"""
SITE = "server {{ listen 80; server_name {0}.example.com; location / {{ proxy_pass http://{0}; }} }}\n"
INSTANCE = """
server {{
    listen {port};
    location /healthz {{ if (-f /srv/{name}.leaves) {{ return 503; }} return 200; }}
    location / {{ if (-f /srv/{name}.broken) {{ return 500; }} return 200 $hostname; }}
}}
"""


def add_services(computer):
    instances = (INSTANCE.format(name=name, port=port) for name, port in PORTS.items())
    computer.write("/etc/nginx/conf.d/more.conf", "".join([UPSTREAMS, *map(SITE.format, SITES), *instances]))
    for name, port in PORTS.items():
        text = markdown.blocks(REGISTERING)[0].text.replace('"app"', f'"{name}"').replace("8080", str(port))
        computer.write(f"/etc/etcd-py-agent/services.d/{name}.toml", text)
        computer.shell(f"firewall-cmd --add-port {port}/tcp")
    computer.shell("systemctl reload nginx etcd-py-agent")


@pytest.fixture(scope="module", autouse=True)
def instances(deployment):
    deployment.start("m1", "registration", "records.py registration /services/app/m3")
    for name in PORTS:
        deployment.site["m1"].shell(GRANT.replace("/app/", f"/{name}/"))
    deployment.ctl("grant web --read /services/")  # `adopt` reads a service for each upstream.
    at_once(add_services, deployment.site.values())
    adoption = markdown.section(PAGE, "4. Let the agents adopt nginx")
    follow_blocks(deployment.site, adoption.replace("nginx --yes", "nginx --services /services --yes"))
    deployment.write({f"/nginx/upstreams/{name}/servers/1": "" for name in PORTS})
    for host in MEMBERS:
        deployment.start(host, "traffic", f"sites.py {' '.join(SITES)}")
    deployment.settle()
    for name in PORTS:
        wait_for_servers(deployment, name, ALL)


def wait_for_servers(deployment, site, servers):
    for host in MEMBERS:
        deployment.arrival_s(host, site, servers)


@contextmanager
def flag(deployment, host, name):
    """An instance behaves differently while its file exists."""
    deployment.site[host].write(f"/srv/{name}", "")
    try:
        yield
    finally:
        deployment.site[host].shell(f"rm /srv/{name}")


def judge_departure(deployment, key_s):
    """Measure until the last request that `app` on m3 has got, so that a return to it counts too."""

    def delay_s(host):
        record = deployment.record(host, "app")
        last = max(number for number, (_, servers) in enumerate(record) if "m3" in servers)
        return record[last + 1][0] - key_s

    wait_for_servers(deployment, "app", WITHOUT_M3)
    deployment.measure("app: from the key to the last request", delay_s, MOST_S)


@pytest.mark.parametrize("state", STATES)
def test_an_instance_leaves_and_returns(deployment, state):
    def reached():
        return [sum(deployment.record(host, "plain")[-1][1] == "127.0.2.1" for host in MEMBERS)]

    with deployment.event(SITES, most_failed_s=0):
        with ExitStack() as absence:
            with deployment.state(state, {PLAIN: "127.0.2.1:8010"}, reached):
                absence.enter_context(flag(deployment, "m3", "app.leaves"))
                key_s = deployment.arrival_s("m1", "registration", "deleted")
                wait_for_servers(deployment, "app", WITHOUT_M3)
            deployment.settle()
            judge_departure(deployment, key_s)
        wait_for_servers(deployment, "app", ALL)


def test_a_drain_during_a_halt(deployment):
    with deployment.event(SITES, most_failed_s=0), deployment.state("halt", {}, lambda: [0]):
        deployment.ctl("service drain app m3")
        try:
            judge_departure(deployment, time.monotonic())
        finally:
            deployment.ctl("service undrain app m3")
        wait_for_servers(deployment, "app", ALL)


def test_a_broken_instance_of_another_service(deployment):
    """The only instance of `wiki` that is left answers 500, and then an instance of `app` leaves."""
    with deployment.event(("app", "plain"), most_failed_s=0):
        with ExitStack() as flags:
            for host, name in (("m1", "wiki.broken"), ("m2", "wiki.leaves"), ("m3", "wiki.leaves")):
                flags.enter_context(flag(deployment, host, name))
            deployment.site["m1"].wait_for("! etcd-pyctl get --prefix /services/wiki/ | grep -q 'wiki/m[23]'")
            flags.enter_context(flag(deployment, "m3", "app.leaves"))
            key_s = deployment.arrival_s("m1", "registration", "deleted")
            time.sleep(3 * MOST_S)  # The health checks of nginx give up after five seconds.
            judge_departure(deployment, key_s)
        for name in PORTS:
            wait_for_servers(deployment, name, ALL)


def test_a_steady_writer(deployment):
    """No host may be more than the time of two rollouts behind."""
    with deployment.event(SITES, most_failed_s=0):
        deployment.ctl(f"put {PLAIN} 127.0.3.1:8010 --wait")
        rollout_s = time.monotonic() - deployment.begun_s
        replaced_s = {}
        for number in range(1, int(3.5 * rollout_s / PUT_EVERY_S)):
            due_s = time.monotonic() + PUT_EVERY_S
            deployment.ctl(f"put {PLAIN} 127.0.3.{number + 1}:8010")
            replaced_s[f"127.0.3.{number}"] = time.monotonic()
            time.sleep(max(0, due_s - time.monotonic()))
        wait_for_servers(deployment, "plain", f"127.0.3.{len(replaced_s) + 1}")

        def behind_s(host):
            spans = pairwise(deployment.record(host, "plain"))
            return max(end_s - replaced_s[value] for (_, value), (end_s, _) in spans if value in replaced_s)

        deployment.measure(f"plain: behind, with rollouts of {rollout_s:.1f} s", behind_s, 2 * rollout_s)
