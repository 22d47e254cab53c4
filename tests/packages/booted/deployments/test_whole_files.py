"""Debian's layout of nginx, a haproxy.cfg and an unknown service follow a git repository."""

import os
import subprocess
from pathlib import Path

import pytest

from tests import git_page
from tests.git_page import ADOPT, ADOPT_OTHERS, EXPORT, GRANT
from tests.packages.booted.deployments.deployment import MACHINES, MEMBERS, Deployment, at_once
from tests.packages.booted.first_hour import PAGE as FIRST_HOUR
from tests.packages.booted.first_hour import follow, follow_blocks, prepare
from tests.packages.booted.network import Network
from tests.renewals import MIDDLE, pem
from tests.waiting import SCENARIO_S

PULL_REQUEST, MERGE = (git_page.job(it, git_page.FILES) for it in (git_page.PULL_REQUEST, git_page.MERGE))
SERVICES = ("nginx", "haproxy", "shop")
UPSTREAM = (
    "upstream app { server 127.0.0.1:8008; }\n"
    "server { listen 127.0.0.1:8008; location / { return 200; } location /gone { return 404; } }\n"
)
SITE = "server {\n\tlisten 80;\n\tserver_name example.com;\n\troot /var/www/html;\n}\n"
HAPROXY = "\nfrontend web\n\tbind :81\n\tdefault_backend app\nbackend app\n\tserver a 127.0.0.1:8008 check\n"
PROCESSES = "pgrep -f '^nginx: worker'; pgrep haproxy"
TLS = "server { listen 8443 ssl; ssl_certificate /srv/a.pem; ssl_certificate_key /srv/a.pem; }"


@pytest.fixture(scope="module")
def layer(base, disks):
    command = [Path(__file__).parents[1] / "make_services.sh", base, disks / "services"]
    subprocess.run(command, check=True, timeout=SCENARIO_S)
    return disks / "services"


@pytest.fixture(scope="module")
def deployment(make, layer):
    """The first hour up to the agents' group, on hosts whose services run."""
    network = Network(len(MACHINES))
    try:
        deployment = Deployment(make, network, layer)
        at_once(prepare, [deployment.boot(name) for name in MEMBERS])
        follow_blocks(deployment.site, FIRST_HOUR[FIRST_HOUR.index("## 1. ") : FIRST_HOUR.index("## 4. ")])
        at_once(lambda host: start_services(deployment, host), MEMBERS)
        yield deployment
    finally:
        network.take_down()


def start_services(deployment, host):
    computer = deployment.site[host]
    computer.write("/etc/nginx/conf.d/app.conf", UPSTREAM)
    computer.write("/etc/nginx/sites-available/shop", SITE)
    computer.write("/etc/haproxy/haproxy.cfg", computer.read("/etc/haproxy/haproxy.cfg") + HAPROXY)
    computer.write("/var/www/html/index.html", "shop")
    computer.write("/etc/shop/shop.conf", "200\n")
    computer.write("/usr/bin/shop", '#!/bin/sh\nexec python3 /srv/status_page.py "$@"\n', 0o755)
    computer.shell("ln -s /etc/nginx/sites-available/shop /etc/nginx/sites-enabled/")
    computer.shell("systemctl reload-or-restart nginx && systemctl enable --now haproxy")
    deployment.start(host, "shop", "status_page.py /etc/shop/shop.conf", "ExecReload=/bin/kill -HUP $MAINPID")
    computer.wait_for("curl -fs 127.0.0.1:8080 && curl -fs 127.0.0.1:81")
    deployment.start(host, "traffic", "pages.py nginx=80 haproxy=81 shop=8080")


class Pipeline:
    """A repository on the disk of m1, where the pipeline runs."""

    def __init__(self, deployment):
        self._computer = deployment.site["m1"]
        self.folder = self._computer.root / "srv/repository"

    def git(self, *words):
        author = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "safe.directory=*")
        subprocess.run(["git", *author, *words], cwd=self.folder, check=True, timeout=SCENARIO_S)

    def commit(self, script):
        self._computer.shell(f"cd /srv/repository && {script}")
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", "Change the files")

    def revert(self):
        self.git("revert", "--no-edit", "HEAD")

    def job(self, command, name="edge"):
        done = self._computer.run("sh", "-c", f"cd /srv/repository && {command.replace('edge', name)}")
        return done.returncode, done.stdout + done.stderr


@pytest.fixture(scope="module")
def pipeline(deployment):
    first, before = deployment.site["m1"], [each.shell(PROCESSES) for each in deployment.site.values()]
    for name in ("edge", "lb", "shop"):
        follow(first, GRANT.replace("edge", name))

    def adopt(computer):
        follow(computer, ADOPT)
        computer.shell(f"set -e; {ADOPT_OTHERS}")

    adopt(first)
    at_once(adopt, [deployment.site[host] for host in MEMBERS[1:]])
    deployment.settle()
    assert [each.shell(PROCESSES) for each in deployment.site.values()] == before, "a service was reloaded"
    made = Pipeline(deployment)
    first.shell("mkdir /srv/repository")
    made.git("init", "--quiet")
    made.commit(" && ".join(EXPORT[2:].strip().replace("edge", name) for name in ("edge", "lb", "shop")))
    assert os.readlink(made.folder / "edge/sites-enabled/shop") == "../sites-available/shop"
    return made


def merge(deployment, pipeline, name="edge", options=""):
    for command in (PULL_REQUEST, MERGE):
        status, said = pipeline.job(f"{command.strip()} {options}", name)
        assert status == 0, f"{said}\n{deployment.describe()}"


def test_the_pull_request_fails_and_no_host_changes(deployment, pipeline):
    for host in MEMBERS[:2]:
        deployment.site[host].write("/srv/a.pem", pem(MIDDLE, MIDDLE))
    with deployment.event(SERVICES, most_failed_s=0):
        for name, script, cause in (
            ("edge", "sed -i s/root/rot/ edge/sites-available/shop", 'unknown directive "rot"'),
            ("edge", "sed -i '1s/8008/8090/' edge/conf.d/app.conf", "connection refused"),
            ("edge", "cp edge/sites-available/shop edge/conf.d/copy.conf", "the server name example.com"),
            ("edge", f"echo '{TLS}' >edge/conf.d/tls.conf", "refused by m3;"),
            ("edge", "sed -i 's/root .*/return 500;/' edge/sites-available/shop", "200 -> 500"),
            ("edge", "sed -i s,www/html,www/hmtl, edge/sites-available/shop", "200 -> 404"),
            ("edge", "sed -i s/example/exmaple/ edge/sites-available/shop", "by the default server"),
            ("lb", "sed -i 's/bind :81/&\\n\\thttp-request return status 500/' lb/haproxy.cfg", "-> 500"),
            ("lb", "sed -i s/8008/8090/ lb/haproxy.cfg", "connection refused"),
            ("lb", "echo nonsense >>lb/haproxy.cfg", "nonsense"),
            ("shop", "echo two >shop/shop.conf", "ValueError"),
        ):
            pipeline.commit(script)
            status, said = pipeline.job(PULL_REQUEST, name)
            deployment.expect(status != 0 and cause in said, f"{script}: {status}: {said}")
            pipeline.revert()


@pytest.mark.parametrize(
    ("name", "script", "service"),
    [
        ("lb", "sed -i 's,bind :81,&\\n\\thttp-request set-path /gone,' lb/haproxy.cfg", "haproxy"),
        ("shop", "echo 500 >shop/shop.conf", "shop"),
    ],
    ids=["backend", "unknown"],
)
def test_only_the_canary_gets_a_harmful_commit(deployment, pipeline, name, script, service):
    with deployment.event(SERVICES, most_failed_s=10):
        pipeline.commit(script)
        status, said = pipeline.job(MERGE, name)
        deployment.expect(status != 0 and "answers" in said, f"{status}: {said}")
        pipeline.revert()
        merge(deployment, pipeline, name)
        harmed = [host for host in MEMBERS if deployment.failed_s(host, service)]
        deployment.expect(len(harmed) == 1, f"harmed: {harmed}")


def test_sites_come_and_go_and_a_host_that_was_off_catches_up(deployment, pipeline):
    def statuses(name, hosts=MEMBERS):
        script = f"curl -s -o /dev/null -w '%{{http_code}}' -H 'Host: {name}' 127.0.0.1"
        return {deployment.site[host].shell(script) for host in hosts}

    blog = "server { listen 80; server_name blog.test; return 204; }"
    declare = "echo 'http://blog.test/ 200 other-site' >edge/.expected"
    link = "ln -s ../sites-available/blog edge/sites-enabled/"
    with deployment.event(SERVICES, most_failed_s=0):
        for script, name, status in (
            (f"echo '{blog}' >edge/sites-available/blog && {link}", "blog.test", "204"),
            (f"sed -i s/blog.test/news.test/ edge/sites-available/blog && {declare}", "news.test", "204"),
            ("sed -i 's,204,301 https://example.com/,' edge/sites-available/blog", "news.test", "301"),
        ):
            pipeline.commit(script)
            merge(deployment, pipeline)
            deployment.expect(statuses(name) == {status}, f"{script}: {statuses(name)}")
        deployment.site["m3"].shell("systemctl stop etcd-py-agent")
        pipeline.commit("rm edge/sites-enabled/blog")
        merge(deployment, pipeline, options="--allow-stopped")
        deployment.site["m3"].shell("systemctl start etcd-py-agent")
        deployment.site["m3"].wait_for("! curl -si -H 'Host: news.test' 127.0.0.1 | grep -q 'HTTP/1.1 301'")
        deployment.expect(statuses("news.test") == {"200"}, "Debian's default site does not answer")
