"""Three hosts with confd's files on a real etcd with TLS, moved by the commands of the guide.

The etcd is that of ETCD371, or else the host's. A script with confd's name and flags stands in for confd.
"""

import os
import re
import shutil
from pathlib import Path

import pytest

from tests.packages.booted.deployments.deployment import MACHINES, MEMBERS, Deployment, at_once
from tests.packages.booted.network import Network
from tests.tls import Issuer

PAGE = (Path(__file__).parents[4] / "docs/how-to/from-confd.md").read_text()
INSTALL, LIST_GRANTS, GRANT, ADOPT = re.findall(r"```sh\n(.*)\n```", PAGE)
URL = "https://10.0.0.1:2379"
AS_ROOT = (
    f"export ETCDCTL_ENDPOINTS={URL} ETCDCTL_CACERT=/srv/ca/ca.crt "
    "ETCDCTL_CERT=/srv/ca/root.crt ETCDCTL_KEY=/srv/ca/root.key;"
)
LOGINS = {
    "password": "-basic-auth -username confd -password secret",
    "certificate": "-client-cert /srv/ca/confd.crt -client-key /srv/ca/confd.key",
}
HAPROXY = "haproxy -D -f /etc/haproxy/haproxy.cfg -p /run/lb.pid -sf $(cat /run/lb.pid)"
ANSWERS = {8001: "200 blue", 8002: "200 green", 8500: "500"}
SERVICES = {
    "web": (
        "/etc/nginx/conf.d/web.conf",
        "systemctl reload nginx",
        "upstream app {\n server SERVER;\n}\nserver { listen 81; location / { proxy_pass http://app; } }\n",
    ),
    "lb": (
        "/etc/haproxy/haproxy.cfg",
        HAPROXY,
        "global\n user haproxy\n stats socket /run/lb.sock\ndefaults\n mode http\n timeout client 5s\n"
        " timeout server 5s\n timeout connect 5s\nfrontend f\n bind :82\n default_backend app\n"
        "backend app\n server a SERVER\n",
    ),
}
PORTS = {"web": 81, "lb": 82}
WORKERS = "pgrep -f '^nginx: worker'; cat /run/lb.pid"


class OnEtcd(Deployment):
    def as_root(self, script):
        return self.site["m1"].run("sh", "-ec", f"{self.login} {script}")

    def succeed(self, script):
        done = self.as_root(script)
        assert done.returncode == 0, f"{done.stdout}{done.stderr}\n{self.describe()}"
        return done.stdout

    def on_all(self, script):
        return at_once(lambda computer: computer.shell(script), self.site.values())

    def await_answer(self, name, text):
        for computer in self.site.values():
            computer.wait_for(f"curl -s 127.0.0.1:{PORTS[name]} | grep {text}")


def start_etcd(deployment, login):
    m1 = deployment.site["m1"]
    shutil.copy(os.environ.get("ETCD371") or shutil.which("etcd"), m1.root / "srv/etcd")
    trust = "--client-cert-auth --trusted-ca-file /srv/ca/ca.crt" * (login == "certificate")
    m1.shell(
        f"systemd-run /srv/etcd --data-dir /srv/db --listen-client-urls {URL} --advertise-client-urls {URL} "
        f"--cert-file /srv/ca/etcd.crt --key-file /srv/ca/etcd.key {trust}"
    )
    m1.wait_for(f"{AS_ROOT} etcdctl endpoint health")
    lines = [f"put /{name}/server 127.0.0.1:8001" for name in SERVICES]
    lines += ["user add root:root", "user add confd:secret", "role add confd", "user grant-role confd confd"]
    lines += (f"role grant-permission confd read --prefix /{name}" for name in SERVICES)
    m1.shell(AS_ROOT + " && ".join(f"etcdctl {line}" for line in (*lines, "auth enable")))
    deployment.login = AS_ROOT + " export ETCDCTL_USER=root:root;" * (login == "password")


def start_confd(computer, login):
    backends = (f"server {{ listen {port}; return {answer}; }}\n" for port, answer in ANSWERS.items())
    computer.write("/etc/nginx/conf.d/backends.conf", "".join(backends))
    for name, (dest, reload, text) in SERVICES.items():
        computer.write(
            dest, f"# zone a {computer.shell('hostname')}" + text.replace("SERVER", "127.0.0.1:8001")
        )
        template = '# {{getenv "ZONE"}} {{getenv "NODE"}}\n' + text.replace(
            "SERVER", f'{{{{getv "/{name}/server"}}}}'
        )
        computer.write(f"/etc/confd/templates/{name}.tmpl", template)
        computer.write(
            f"/etc/confd/conf.d/{name}.toml",
            f'[template]\nsrc = "{name}.tmpl"\ndest = "{dest}"\n'
            f'keys = ["/{name}"]\nreload_cmd = "{reload}"\n',
        )
    computer.write("/etc/confd/confd.toml", 'backend = "etcdv3"\nclient_cakeys = "/srv/ca/ca.crt"\n')
    program = f"#!/usr/bin/python3\nimport os, signal\nos.system('{HAPROXY}')\nsignal.pause()\n"
    computer.write("/usr/local/bin/confd", program, 0o755)
    computer.write("/etc/default/confd", f'OPTIONS="{LOGINS[login]}"\nZONE="zone a"\n')
    computer.write(
        "/etc/systemd/system/confd.service",
        "[Service]\nEnvironment=NODE=%H\nEnvironmentFile=/etc/default/confd\n"
        f"ExecStart=/usr/local/bin/confd -watch -node {URL} $OPTIONS\n",
    )
    computer.shell("systemctl restart nginx confd")


@pytest.fixture(scope="module", params=LOGINS)
def deployment(request, make, disks, tmp_path_factory):
    network, issuer = Network(len(MACHINES)), Issuer(tmp_path_factory.mktemp("tls"))
    for name in ("etcd", "root", "confd"):
        os.chmod(issuer.issue(name, hosts=("10.0.0.1", "127.0.0.1"))[1], 0o600)
    deployment = OnEtcd(
        lambda name, *rest, **more: make(f"{name}-{request.param}", *rest, **more),
        network,
        disks / "services",
    )
    try:
        for name in MEMBERS:
            shutil.copytree(issuer.folder, deployment.boot(name).root / "srv/ca")
            start_confd(deployment.site[name], request.param)
        start_etcd(deployment, request.param)
        deployment.await_answer("lb", "blue")
        workers = deployment.on_all(WORKERS)
        deployment.on_all(INSTALL)
        assert "needs further permissions" in deployment.site["m1"].refuses(f"cd /srv; {LIST_GRANTS}")
        deployment.succeed(f"cd /srv; {GRANT}")
        deployment.figures.append(deployment.on_all(f"{ADOPT} --yes")[0])
        deployment.succeed("etcd-pyctl rollout status web --wait")
        assert deployment.on_all(WORKERS) == workers, "a service was reloaded"
        yield deployment
    finally:
        for computer in deployment.site.values():
            computer.cut_power()
        network.take_down()


@pytest.mark.parametrize("name", SERVICES)
def test_mistakes_reach_no_host_and_an_undo_outlasts_a_compaction(deployment, name):
    workers = deployment.on_all(WORKERS)
    for value, reason in (("8009", "connection refused"), ("8500", "answers 500"), ("80 01", "01")):
        done = deployment.as_root(f"etcd-pyctl put /{name}/server '127.0.0.1:{value}' --wait")
        assert done.returncode and reason in done.stdout, done.stdout + done.stderr
    assert deployment.on_all(WORKERS) == workers
    deployment.succeed(f"etcd-pyctl put /{name}/server 127.0.0.1:8002 --check --wait")
    deployment.on_all("systemctl restart etcd-py-agent")
    deployment.await_answer(name, "green")
    revision = re.search(r'"revision":(\d+)', deployment.succeed("etcdctl put /other 1 -w json"))[1]
    deployment.succeed(f"etcdctl compact {revision}; etcd-pyctl rollout undo web --keys --yes")
    deployment.await_answer(name, "blue")
    deployment.succeed("etcd-pyctl rollout status web --wait")


def test_a_copy_of_the_settings_would_not_carry_the_name_of_the_host(deployment):
    m1 = deployment.site["m1"]
    assert "NODE" not in m1.read("/etc/etcd-py-agent/agent.login/environment")
    assert "Environment=NODE=%H" in m1.shell("systemctl cat etcd-py-agent")


def test_a_reload_needs_no_file_of_variables_that_it_does_not_name(deployment):
    m1, variables = deployment.site["m1"], "/etc/etcd-py-agent/agent.login/environment"
    before = m1.shell("cat /run/lb.pid")
    m1.shell(f"mv {variables} /srv/variables")
    try:
        m1.shell("etcd-py-agent apply lb --force")
        m1.wait_for(f"grep -vx {before.strip()} /run/lb.pid")
    finally:
        m1.shell(f"mv /srv/variables {variables}")
    deployment.succeed("etcd-pyctl rollout status web --wait")


def test_a_host_goes_back_to_confd_and_is_adopted_from_its_stopped_unit(deployment):
    m3 = deployment.site["m3"]
    m3.refuses("systemctl start confd; systemctl is-active confd")
    m3.shell("etcd-py-agent adopt confd --undo --yes && systemctl is-active confd")
    m3.refuses("systemctl is-active etcd-py-agent || systemctl is-enabled etcd-py-agent")
    deployment.await_answer("lb", "blue")
    m3.shell(f"systemctl stop confd; {HAPROXY}; {ADOPT} --yes")
    deployment.succeed("etcd-pyctl rollout status web --wait")
