"""The rotation in docs/how-to/application.md, with PostgreSQL and an application that needs 20 s to start.

The value is not sealed here; deployments/test_application.py rotates a sealed one.
The resource has no probe, so a wrong password reaches the canary. The tests run in the order of this file.
"""

import pytest

from tests import markdown
from tests.packages.booted.network import Network

PAGE = markdown.read("docs/how-to/application.md")
STORE = markdown.blocks(markdown.section(PAGE, "A database connection"))[0].text
SEALED, UNDO_OF_SHOP = (
    each.text for each in markdown.blocks(markdown.section(PAGE, "Rotating the password"))
)
GREEN = '{"host": "10.0.0.5", "user": "app_green", "password": "new secret"}'
ROTATE = SEALED.replace("/shop/databases/main --seal", f"/app/databases/main '{GREEN}'")
UNDO = UNDO_OF_SHOP.replace("--resource shop", "--resource database")
RESOURCE = """
[resource]
prefix = "/app"
keys   = ["/databases"]

[[template]]
src       = "database:env.j2"
dest      = "/etc/app/database.env"
mode      = "0640"
group     = "app"
sensitive = true

[plugins.database]

[reload]
unit   = "app.service"
action = "restart"

[health]
http = "http://127.0.0.1:8080/healthz"

[rollout]
bake = "60s"
"""
UNIT = """
[Unit]
After=etcd-py-agent.service

[Service]
EnvironmentFile=/etc/app/database.env
"""
GROUP = """
[rollout]
group  = "web"
canary = 1

[report]
enabled = true
"""
SET_UP = r"""mkdir -p /etc/app /etc/systemd/system/etcd-py-agent.service.d
printf '[Service]\nReadWritePaths=-/etc/app\n' >/etc/systemd/system/etcd-py-agent.service.d/app.conf
etcd-py-agent check-config
systemctl daemon-reload && systemctl restart etcd-py-agent
"""
APPLICATION = """
import http.server, os, subprocess, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        url = os.environ["DATABASE_URL"]
        login = subprocess.run(["psql", url, "-Atc", "select user"], capture_output=True)
        self.send_response(503 if login.returncode else 200)
        self.end_headers()
        self.wfile.write(login.stdout)
time.sleep(20)
http.server.HTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
"""
SERVICE = """
User=app
ExecStartPre=+/bin/sh -c 'echo >>/srv/starts'
ExecStart=/usr/bin/python3 /srv/app.py
[Install]
WantedBy=multi-user.target
"""
ASK = "curl -fs 127.0.0.1:8080/healthz"


def run(computer, block):
    for line in block.splitlines():
        computer.shell(line.removeprefix("$ "))


def starts(hosts):
    return [len(host.read("/srv/starts")) for host in hosts]


def users(hosts):
    return [host.shell(ASK).strip() for host in hosts]


@pytest.fixture(scope="module")
def network():
    network = Network(5)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def database(make, network):
    """The machine with PostgreSQL, the store and etcd-pyctl."""
    database = make("database", network.hosts[4])
    database.shell("yum -y install etcd-py")
    database.shell(
        "sed -i -E 's#^(ETCD_(LISTEN|ADVERTISE)_CLIENT_URLS)=.*#"
        "\\1=http://10.0.0.5:2379,http://127.0.0.1:2379#' "
        "/etc/etcd-py/etcd-py.conf && cd /etc/postgresql/*/main && "
        "echo 'host all all samenet scram-sha-256' >>pg_hba.conf && "
        "echo \"listen_addresses = '10.0.0.5'\" >>postgresql.conf && systemctl start etcd-py postgresql"
    )
    statements = ["create database main"]
    for user, password in (("app_blue", "old secret"), ("app_green", "new secret")):
        statements += [f"create user {user} password '{password}'", f"create database {user}"]
    for statement in statements:
        database.wait_for(f'runuser -u postgres -- psql -c "{statement}"')
    run(database, STORE)
    return database


@pytest.fixture(scope="module")
def hosts(make, network, database):
    hosts = [make(f"web{number}", network.hosts[number]) for number in (1, 2)]
    for host in hosts:
        host.shell("useradd app && yum -y install etcd-py-agent")
        host.write("/srv/app.py", APPLICATION)
        host.write("/etc/systemd/system/app.service", UNIT + SERVICE)
        host.write("/etc/etcd-py-agent/conf.d/database.toml", RESOURCE)
        host.write("/etc/etcd-py-agent/agent.toml", f'nodes = ["http://10.0.0.5:2379"]\n{GROUP}')
        host.shell("systemctl enable etcd-py-agent app")
    return hosts


def test_new_hosts_start_their_application_once(hosts):
    for host in hosts:
        run(host, SET_UP)
    for host in hosts:
        host.wait_for("test -e /etc/app/database.env")
        host.shell("systemctl start app")
    hosts[0].wait_for("sleep 3; etcd-py-agent fleet && etcd-py-agent rollout status web --wait")
    assert (users(hosts), starts(hosts)) == (["app_blue"] * 2, [1, 1])


def test_a_rotation_while_one_host_is_off(hosts, database):
    hosts[1].shut_down()
    assert database.run("sh", "-c", ROTATE.removeprefix("$ ")).returncode == 8
    hosts[1].start()
    hosts[1].wait_for("sleep 3; etcd-py-agent status")
    run(database, ROTATE)
    assert (users(hosts), starts(hosts)) == (["app_green"] * 2, [2, 2])


def test_the_undo(hosts, database):
    run(database, UNDO)
    assert (users(hosts), starts(hosts)) == (["app_blue"] * 2, [3, 3])


def test_a_wrong_password_restarts_nothing(hosts, database):
    wrong = ROTATE.replace("new secret", "wrong")
    assert database.run("sh", "-c", wrong.removeprefix("$ ")).returncode == 8
    assert (users(hosts), sorted(starts(hosts))) == (["app_blue"] * 2, [3, 3])
