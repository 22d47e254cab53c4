"""What ``adopt``, ``init`` and ``check-config --sandbox`` accept works inside the agent's real unit.

The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

import pytest

from tests.plugin_load import TEMPORARY

DROP_INS = "/etc/systemd/system/etcd-py-agent.service.d"
ADOPT = "etcd-py-agent adopt nginx --conf /opt/web/conf/nginx.conf"
CHECK = "etcd-py-agent check-config --sandbox"
UPLOAD = "head -c 50000 /dev/zero | curl -fs --data-binary @- http://127.0.0.1:81/"
STATE = (
    "find /opt/web /home /var/tmp/web /etc/etcd-py-agent /etc/systemd/system -printf '%p %u %C@\\n' | sort"
)
UNIT = """[Service]
User=daemon
AmbientCapabilities=CAP_NET_BIND_SERVICE
WorkingDirectory=/opt/web
ExecStart=/opt/web/nginx -p . -c conf/nginx.conf -g 'daemon off; pid logs/nginx.pid;'
"""
MAIN = f"""error_log logs/error.log; events {{}}
http {{
    access_log off; include site; {" ".join(f"{name}_temp_path /var/tmp/web/{name};" for name in TEMPORARY)}
    server {{ listen 127.0.0.1:8081; return 200 one; }}
    server {{ listen 127.0.0.1:8082; return 200 two; }}
}}
"""
SITE = """upstream app { server 127.0.0.1:8081; }
server { listen 127.0.0.1:81; location / { proxy_pass http://app; } }
"""
BY_HAND = """[resource]
keys = ["/motd"]
[[template]]
contents = "hello"
dest = "{dest}"
[check]
cmd = "{check}"
"""


@pytest.fixture(scope="module")
def host(make):
    """Beside the distribution's nginx runs a second one: as another user, with a site in a home folder."""
    computer = make("host")
    computer.shell("yum -y install etcd-py etcd-py-agent")
    computer.write("/etc/systemd/system/web.service", UNIT)
    computer.write("/opt/web/conf/nginx.conf", MAIN)
    computer.write("/home/deploy/site", SITE)
    computer.shell(
        "cp /usr/sbin/nginx /opt/web/ && ln -s /home/deploy/site /opt/web/conf/ && "
        "install -d -o daemon /opt/web/logs /var/tmp/web && systemctl start etcd-py nginx web"
    )
    computer.wait_for(UPLOAD)
    return computer


def test_adopt_refuses_what_the_unit_could_not_do(host):
    host.write(f"{DROP_INS}/own.conf", "[Service]\nInaccessiblePaths=/home/deploy\n")
    before = host.shell(STATE)
    done = host.run("sh", "-c", f"{ADOPT} --yes")
    assert done.returncode == 3 and "would fail inside etcd-py-agent.service" in done.stderr, done
    assert host.shell(STATE) == before and host.shell("etcdctl get --prefix /nginx") == ""
    host.shell(f"rm {DROP_INS}/own.conf")


def test_an_adopted_nginx_follows_its_keys(host):
    other_workers = "cat /proc/$(cat /run/nginx.pid)/task/*/children"
    before = host.shell(other_workers)
    said = host.shell(f"{ADOPT} --yes")
    assert "also pass inside the sandbox" in said
    host.shell(next(line for line in said.splitlines() if "systemctl restart" in line))
    host.shell("etcdctl put /nginx/upstreams/app/servers/1 127.0.0.1:8082")
    host.wait_for(f"{UPLOAD} | grep two && etcd-py-agent status")
    assert host.shell(other_workers) == before


def test_check_config_prints_the_drop_in_for_files_written_by_hand(host):
    host.write("/etc/etcd-py-agent/conf.d/motd.toml", BY_HAND.format(dest="/srv/motd", check="true"))
    host.shell(f"sed -i /CAP_KILL/d {DROP_INS}/nginx-adopted.conf")
    said = host.refuses(CHECK)
    assert "may not write in /srv" in said and "may not signal /opt/web/nginx" in said
    host.write(f"{DROP_INS}/own.conf", "\n".join(line for line in said.splitlines() if line.startswith(" ")))
    host.shell(f"{CHECK} && test ! -e /srv/motd")
    host.shell("systemctl daemon-reload && systemctl restart etcd-py-agent")
    host.wait_for("grep hello /srv/motd")


def test_the_check_of_unchanged_files_runs_too(host):
    host.write("/etc/etcd-py-agent/conf.d/motd.toml", BY_HAND.format(dest="/srv/motd", check="touch /mnt/a"))
    assert "add ReadWritePaths=-/mnt below" in host.refuses(CHECK)


def test_init_of_an_instance_checks_inside_its_unit(host):
    init = "etcd-py-agent --instance b init --force --plugin files --target"
    assert "it does not see /tmp" in host.refuses(f"{init} /tmp/a.json")
    assert "pass inside the sandbox of etcd-py-agent@b" in host.shell(f"{init} /home/deploy/a.json")


def test_a_sandbox_that_cannot_be_built_is_reported_and_nothing_remains(host):
    host.write(f"{DROP_INS}/wrong.conf", "[Service]\nReadWritePaths=/missing\n")
    assert "NAMESPACE" in host.refuses(CHECK)
    assert "agent-check" not in host.shell("ls /run /run/systemd/system; systemctl list-units --all")
    host.shell("systemctl is-active etcd-py-agent")
