"""docs/upgrading.md is run as printed, on a host that an earlier release has set up the short way."""

import os
import subprocess
from pathlib import Path

import pytest
from etcd_agent.upgrade.back import RELEASES

from etcd_server.version import VERSION
from tests import markdown
from tests.packages.booted.first_hour import follow
from tests.packages.booted.network import Network
from tests.packages.booted.test_upgrade import offer
from tests.upgrade.packages import packages_of
from tests.waiting import SCENARIO_S

PAGE = markdown.read("docs/upgrading.md")
COMMITS = {row[0]: row[1].strip("`") for row in markdown.rows(markdown.section(PAGE, "Formats"))}
BLUE, GREEN, BROKEN, CLOSED = (f"127.0.0.1:{port}" for port in (8008, 8009, 9000, 8090))
SITE = f"""
server {{ listen {BLUE}; return 200 blue; }}
server {{ listen {GREEN}; return 200 green; }}
server {{ listen {BROKEN}; return 500; }}
upstream app {{ server {BLUE}; }}
server {{ listen 80; server_name example.com; location / {{ proxy_pass http://app; }} }}
"""
SERVER, DATABASE = "/nginx/upstreams/app/servers/1", "/shop/databases/main"
DSN = "postgresql://shop:opensesame@127.0.0.1:5432/postgres"
VISIT = "curl -s -H 'Host: example.com' 127.0.0.1"
AS_ANN = "XDG_CONFIG_HOME=/srv/ann etcd-pyctl"
SETTINGS = (
    "cd /etc/etcd-py-agent && grep -r '' agent.toml* conf.d --exclude '*.sample' --exclude '*.rpm*' | sort"
)
SERVICES = "cat /etc/shop/env; systemctl show -p InvocationID shop; pgrep -nx nginx"
SET_UP = f"""
$ systemctl start nginx postgresql
$ runuser -u postgres -- psql -c "CREATE USER shop PASSWORD 'opensesame'"
$ etcd-py setup --address 10.0.0.1 --yes
$ etcd-pyctl invite agent m1 --group web --read /nginx/ --read /shop/ | etcd-py-agent join
$ etcd-pyctl invite operator ann --write /nginx/ --group web --plans | {AS_ANN} join
$ etcd-py-agent adopt nginx --print-keys >keys.json
$ etcd-pyctl apply keys.json --prefix /nginx/ --yes
$ etcd-py-agent adopt nginx --yes --start
$ etcd-pyctl put {DATABASE} {DSN}
$ etcd-py-agent init --plugin database --prefix /shop --target /etc/shop/env --reload shop.service --start
"""


@pytest.fixture
def host(release, make, repository, tmp_path):
    """A machine with the packages of the release, whose repository also has today's."""
    both = tmp_path / "repository"
    script = [markdown.ROOT / "packaging/rpm/repository.sh", both]
    packages = [*packages_of(COMMITS[release]), *Path(repository).glob("*.rpm")]
    environment = {**os.environ, "TEST_KEY": str(tmp_path / "key")}
    subprocess.run([*script, *packages], env=environment, check=True, timeout=SCENARIO_S)
    network = Network(1)
    computer = make(f"m{release.replace('.', '')}", network.hosts[0])
    offer(computer, both)
    computer.shell(f"yum -y install etcd-py-{release} etcd-py-agent-{release}")
    yield computer
    computer.shut_down()
    network.take_down()


def set_up(host):
    host.write("/srv/shell", "FOLDER=/srv\n")
    host.write("/etc/nginx/conf.d/example.conf", SITE)
    host.write("/etc/shop/env", f"DATABASE_URL={DSN}\n", mode=0o600)
    unit = "[Service]\nEnvironmentFile=/etc/shop/env\nExecStart=/bin/sleep infinity\n"
    host.write("/etc/systemd/system/shop.service", unit)
    host.shell("systemctl start shop")
    follow(host, SET_UP)
    settle(host)


def settle(host):
    host.wait_for("etcd-py-agent status && etcd-pyctl rollout status web --wait && etcd-pyctl fleet")


def follow_section(host, heading, release=RELEASES[-1]):
    for block in markdown.blocks(markdown.section(PAGE, heading)):
        follow(host, block.text.replace(RELEASES[-1], release))
    settle(host)


def upgrade(host):
    follow_section(host, "Upgrading a cluster")
    follow_section(host, "Completing the upgrade")
    assert host.shell("etcd-py --version; etcd-py-agent --version").count(VERSION) == 2


def assert_as_safe_as_new(host):
    assert GREEN in host.shell(f"{AS_ANN} put {SERVER} {GREEN} --check --wait 2>&1")
    assert "connection refused" in host.refuses(f"{AS_ANN} put {SERVER} {CLOSED} --check")
    before = host.shell(SERVICES)
    for key, wrong in ((SERVER, CLOSED), (DATABASE, DSN.replace("sesame", "sesam"))):
        assert "waits for its probe" in host.refuses(f"etcd-pyctl put {key} {wrong} --wait")
    assert host.shell(SERVICES) == before
    host.shell(f"etcd-pyctl put {DATABASE} {DSN}")
    assert "answers 500 to GET /" in host.refuses(f"etcd-pyctl put {SERVER} {BROKEN} --wait")
    assert host.shell(VISIT) == "green"
    host.shell(f"etcd-pyctl put {SERVER} {BLUE} --wait")
    host.shell(f"{AS_ANN} group set web --bake 0s")


def share_a_file(host):
    host.write("/etc/wiki/.env", f"DATABASE_URL={DSN}\nSECRET_KEY=only-copy\n", mode=0o600)
    host.shell(
        "etcd-py-agent init --plugin database --name wiki --prefix /shop --target /etc/wiki/.env --start"
    )
    host.wait_for("grep BEGIN /etc/wiki/.env")
    settle(host)


@pytest.mark.parametrize("release", RELEASES)
def test_there_and_back_again(host, release):
    set_up(host)
    before = host.shell(SERVICES)
    upgrade(host)
    assert host.shell(SERVICES) == before
    assert_as_safe_as_new(host)

    share_a_file(host)
    settings, before = host.shell(SETTINGS), host.shell(f"{SERVICES}; cat /etc/wiki/.env")
    follow_section(host, "Going back", release)
    assert host.shell("etcd-py --version; etcd-py-agent --version").count(release) == 2
    assert host.shell(f"{SERVICES}; cat /etc/wiki/.env") == before
    moved = DSN.replace("127.0.0.1", "localhost")
    host.shell(f"etcd-pyctl put {SERVER} {GREEN} --wait && etcd-pyctl put {DATABASE} {moved} --wait")
    assert host.shell(VISIT) == "green" and "localhost" in host.read("/etc/shop/env")

    upgrade(host)
    assert host.shell(SETTINGS) == settings
    host.wait_for("grep localhost /etc/wiki/.env")
    assert "SECRET_KEY=only-copy\n" in host.read("/etc/wiki/.env")
    host.shell("etcd-py-agent adopt nginx --undo --yes")
    assert host.read("/etc/nginx/conf.d/example.conf") == SITE
