"""docs/upgrading.md is run as printed, under traffic, on two hosts that the latest release has set up."""

import os
import subprocess
from pathlib import Path

import pytest

from etcd_server.version import VERSION
from tests import markdown
from tests.packages.booted.first_hour import follow
from tests.packages.booted.network import Network
from tests.packages.booted.test_upgrade import offer
from tests.upgrade.__main__ import LATEST
from tests.upgrade.packages import packages_of
from tests.waiting import SCENARIO_S

PAGE = markdown.read("docs/upgrading.md")
RELEASE = {row[1].strip("`"): row[0] for row in markdown.rows(markdown.section(PAGE, "Formats"))}[LATEST]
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
SERVICES = "cat /etc/shop/env; systemctl show -p InvocationID shop; pgrep -nx nginx"
FILES = "find /etc/nginx /etc/shop -type f -printf '%p %i %T@\\n' | sort"
TRAFFIC = f"while sleep 0.05; do {VISIT} -m 30 -o /dev/null -w '%{{http_code}}\\n'; done >/srv/answers"
SET_UP = f"""
$ systemctl start postgresql
$ runuser -u postgres -- psql -c "CREATE USER shop PASSWORD 'opensesame'"
$ etcd-py setup --address 10.0.0.1 --yes
$ etcd-pyctl invite agent m1 --group web --read /nginx/ --read /shop/ | etcd-py-agent join
$ etcd-pyctl invite operator ann --write /nginx/ --group web --plans | {AS_ANN} join
$ etcd-pyctl group set web --bake 1s
$ etcd-py-agent adopt nginx --print-keys >keys.json
$ etcd-pyctl apply keys.json --prefix /nginx/ --yes
$ etcd-py-agent adopt nginx --yes --start
$ etcd-pyctl put {DATABASE} {DSN}
$ etcd-py-agent init --plugin database --prefix /shop --target /etc/shop/env --reload shop.service --start
"""
ADOPTED = "/etc/etcd-py-agent/conf.d/nginx.toml"
AS_IF_BY_HAND = r"sed -i '/^\[probe]/d; /^compare/d' /etc/etcd-py-agent/conf.d/*.toml && etcd-py-agent reload"


@pytest.fixture
def hosts(make, repository, tmp_path):
    """A member with an agent, and a host with only an agent. Their repository also has today's packages."""
    both = tmp_path / "repository"
    script = [markdown.ROOT / "packaging/rpm/repository.sh", both]
    packages = [*packages_of(LATEST), *Path(repository).glob("*.rpm")]
    environment = {**os.environ, "TEST_KEY": str(tmp_path / "key")}
    subprocess.run([*script, *packages], env=environment, check=True, timeout=SCENARIO_S)
    network = Network(2)
    computers = [make(f"upgraded{number}", host) for number, host in enumerate(network.hosts)]
    for computer, names in zip(computers, (["etcd-py", "etcd-py-agent"], ["etcd-py-agent"]), strict=True):
        offer(computer, both)
        computer.shell(f"yum -y install {' '.join(f'{name}-{RELEASE}' for name in names)}")
    yield computers
    for computer in computers:
        computer.shut_down()
    network.take_down()


def set_up(member, other):
    for host in (member, other):
        host.write("/srv/shell", "FOLDER=/srv\n")
        host.write("/etc/nginx/conf.d/example.conf", SITE)
        host.write("/etc/shop/env", f"DATABASE_URL={DSN}\n", mode=0o600)
        unit = "[Service]\nEnvironmentFile=/etc/shop/env\nExecStart=/bin/sleep infinity\n"
        host.write("/etc/systemd/system/shop.service", unit)
        host.write("/srv/traffic", TRAFFIC)
        host.shell("systemctl start shop nginx && systemd-run --unit traffic sh /srv/traffic")
    follow(member, SET_UP)
    other.write("/srv/invitation", member.shell("etcd-pyctl invite agent m2 --group web 2>/dev/null"), 0o600)
    other.shell("etcd-py-agent join /srv/invitation && etcd-py-agent adopt nginx --yes --start")
    for host in (member, other):
        host.shell(f"cp {ADOPTED} /srv/adopted && {AS_IF_BY_HAND}")
    settle(member, other)


def settle(member, other):
    other.wait_for("etcd-py-agent status")
    member.wait_for("etcd-py-agent status && etcd-pyctl rollout status web --wait && etcd-pyctl fleet")


def blocks_of(heading):
    return [block.text for block in markdown.blocks(markdown.section(PAGE, heading))]


def upgrade_member(member):
    follow(member, *blocks_of("Upgrading the members"))
    assert member.shell("etcd-py --version; etcd-py-agent --version").count(VERSION) == 2


def upgrade_agent(member, other):
    install, examine, _ = blocks_of("Upgrading the agents")
    follow(other, install)
    assert VERSION in other.shell("etcd-py-agent --version")
    settle(member, other)
    # The one finding is that a single member has no other to take over.
    assert "rollout" not in member.run("sh", "-c", examine.removeprefix("$ ")).stdout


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


def test_there_and_back_again(hosts):
    def seen():
        return [host.shell(f"{SERVICES}; {FILES}") for host in hosts]

    member, other = hosts
    set_up(member, other)
    before = seen()
    upgrade_member(member)
    member.wait_for("etcd-pyctl rollout status web | grep -q 'upgraded: m2'")
    assert "upgraded: m2" in member.refuses(f"etcd-pyctl put {SERVER} {BLUE} --wait")
    upgrade_agent(member, other)
    assert seen() == before
    assert_as_safe_as_new(member)

    before = seen()
    examine, install, restart, unmark = blocks_of("Going back")
    follow(member, examine)
    follow(other, install)
    follow(member, install + restart + unmark)
    settle(member, other)
    assert member.shell("etcd-py --version; etcd-py-agent --version").count(RELEASE) == 2
    assert seen() == before
    moved = DSN.replace("127.0.0.1", "localhost")
    member.shell(f"etcd-pyctl put {SERVER} {GREEN} --wait && etcd-pyctl put {DATABASE} {moved} --wait")
    assert [host.shell(VISIT) for host in hosts] == ["green"] * 2 and "localhost" in member.read(
        "/etc/shop/env"
    )

    upgrade_member(member)
    upgrade_agent(member, other)
    member.shell(f"cp /srv/adopted {ADOPTED} && etcd-py-agent adopt nginx --undo --yes")
    assert member.read("/etc/nginx/conf.d/example.conf") == SITE
    assert [set(host.read("/srv/answers").split()) for host in hosts] == [{"200"}] * 2
