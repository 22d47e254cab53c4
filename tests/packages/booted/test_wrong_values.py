"""The judge of wrong values: a host that was set up the short way meets each mistake, under traffic.

The host has nginx, and an application each for PostgreSQL and MariaDB. It gets `adopt --yes --start` and
`init --start`, and nothing else. The judge looks only at what a user sees: the answers that a client gets,
the starts of each unit, and the status. Each test begins with the values that the one before has left.
"""

import json
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests import mariadb
from tests.packages.booted.computer import ETCDCTL
from tests.packages.booted.network import Network
from tests.waiting import wait_until

SERVERS, NOBODY = "10.0.0.2", "10.0.0.9"
BLUE, GREEN, BROKEN, CLOSED, LATE = range(8001, 8006)
PRIMARY = {"shop": 5432, "wiki": 3306}
STANDBY = {"shop": 5433, "wiki": 3307}
PORTS = {"nginx": 80, "shop": 8081, "wiki": 8082}
ENGINES = {"shop": "postgresql", "wiki": "mariadb"}
KEYS = {"nginx": "/nginx/upstreams/app/servers/1"} | {name: f"/{name}/databases/main" for name in ENGINES}
PASSWORD = "opensesame"
RECORDS = "/srv/records"
AFTERMATH_S = 5
"""How long the judge goes on counting after all is well. A waiting change is tried every 2 s."""
EARLY_S, EARLIEST_S = 15, 60

SITE = f"""
upstream app {{ server {SERVERS}:{BLUE}; }}
server {{ listen 80; location / {{ proxy_pass http://app; }} }}
"""
COUNTED = f"[Service]\nExecStartPre=+/bin/sh -c 'echo >>{RECORDS}/%N.starts'\n"
APPLICATION = """
User=app
Environment=PYTHONPATH=/usr/lib/etcd-py/site-packages
EnvironmentFile=/etc/%N/env
ExecStart=/usr/bin/python3 /srv/database_application.py {port}
Restart=on-failure
"""


class Login(NamedTuple):
    """As text it is a URL without the scheme, which is also the answer of an application that uses it."""

    port: int
    host: str = SERVERS
    user: str = "blue"
    password: str = PASSWORD
    database: str = "main"

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    def __str__(self):
        return f"{self.user}:{self.password}@{self.address}/{self.database}"


class Servers:
    """What the keys point to: backends, PostgreSQL and MariaDB."""

    def __init__(self, computer, folder):
        self.computer = computer
        self.maria = mariadb.MariaDB(folder / "data")

    def start(self):
        for port, status in ((BLUE, 200), (GREEN, 200), (BROKEN, 500)):
            self.start_backend(port, status)
        self.computer.shell(
            "cd /etc/postgresql/*/main && echo 'host all all samenet scram-sha-256' >>pg_hba.conf && "
            "echo \"listen_addresses = '*'\" >>postgresql.conf"
        )
        self.start_databases(PRIMARY)
        self.execute("CREATE DATABASE main", "CREATE DATABASE main")
        for user in ("blue", "green"):
            self.execute(
                f"CREATE USER {user} PASSWORD '{PASSWORD}'",
                f"GRANT ALL ON main.* TO {user} IDENTIFIED BY '{PASSWORD}'",
            )

    def start_backend(self, port, status=200):
        """It answers with its own address."""
        site = f"server {{ listen {port}; return {status} {SERVERS}:{port}; }}\n"
        self.computer.write(f"/etc/nginx/conf.d/{port}.conf", site)
        self.computer.shell("systemctl reload-or-restart nginx")
        self.computer.wait_for(f"curl -s {SERVERS}:{port}")

    def start_databases(self, ports):
        """If they run, they end first. To a client that is a failover: the same data at a new address."""
        self.maria.stop()
        self.computer.shell(
            f"echo 'port = {ports['shop']}' >>$(echo /etc/postgresql/*/main)/postgresql.conf && "
            "systemctl restart postgresql"
        )
        self.computer.wait_for(f"pg_isready -p {ports['shop']}")
        # The machines lack MariaDB, so that of this host runs in their network.
        place = (f"--bind-address={SERVERS}", f"--port={ports['wiki']}")
        self.maria.start(*place, namespace=self.computer.host.namespace)

    def execute(self, in_postgresql, in_mariadb):
        self.computer.shell(f'runuser -u postgres -- psql -c "{in_postgresql}"')
        self.maria.execute(in_mariadb)


class Judge:
    """`values` has what each service must be using. A resource has the name of its service."""

    def __init__(self, host):
        self.host = host
        self.values = {"nginx": f"{SERVERS}:{BLUE}"} | {name: Login(PRIMARY[name]) for name in ENGINES}

    def logins(self, **fields):
        """The logins in use, with other fields."""
        return {name: self.values[name]._replace(**fields) for name in ENGINES}

    def put(self, values):
        for name, value in values.items():
            self.host.shell(f"{ETCDCTL} put {KEYS[name]} {stored(name, value)}")

    def records(self, name, kind):
        with suppress(FileNotFoundError):
            return self.host.read(f"{RECORDS}/{name}.{kind}").splitlines()
        return []

    def serves(self, name):
        return self.records(name, "answers")[-1:] == [str(self.values[name])]

    def states(self):
        with suppress(FileNotFoundError):
            status = json.loads(self.host.read("/var/lib/etcd-py-agent/status.json"))
            return {resource["name"]: resource["state"] for resource in status["resources"]}
        return {}

    def unsettled(self, states):
        """What is not yet as it must be at the end of an event."""
        found = self.states()
        for name in PORTS:
            if not self.serves(name):
                yield f"{name} answers {self.records(name, 'answers')[-1:]}"
            if found.get(name) != states.get(name, "APPLIED"):
                yield f"{name} is {found.get(name)}"

    @contextmanager
    def event(self, states=None, *, starts=0, may_fail=()):
        """Afterwards each service uses its value, and is APPLIED unless `states` has another state.

        nginx is never started, and an application at most `starts` times. Only requests to `may_fail` fail.
        """
        before = {
            (name, kind): len(self.records(name, kind)) for name in PORTS for kind in ("starts", "answers")
        }

        def harm():
            for name in PORTS:
                count = len(self.records(name, "starts")) - before[name, "starts"]
                if count > (starts if name in ENGINES else 0):
                    yield f"{name} was started {count} times"
                if (
                    name not in may_fail
                    and "down" in self.records(name, "answers")[before[name, "answers"] :]
                ):
                    yield f"a request to {name} has failed"

        yield
        for pause_s in (AFTERMATH_S, 0):
            with suppress(AssertionError):  # all faults are reported together
                wait_until(lambda: any(harm()) or not any(self.unsettled(states or {})))
            time.sleep(pause_s)
        faults = [*harm(), *self.unsettled(states or {})]
        assert not faults, "\n".join([*faults, self.host.shell("journalctl -u etcd-py-agent -o cat -n 30")])

    @contextmanager
    def mistake(self, states, *shown):
        """Neither the change nor the return to the right values does harm. `status` has the texts `shown`."""
        try:
            with self.event(states):
                yield
            status = self.host.refuses("etcd-py-agent status")
            assert all(text in status for text in shown) and PASSWORD not in status, status
        finally:
            with self.event():
                self.put(self.values)


def waiting(*names):
    return dict.fromkeys(names, "WAITING_PROBE")


def stored(name, value):
    return f"{ENGINES[name]}://{value}" if name in ENGINES else value


@pytest.fixture(scope="module")
def network():
    network = Network(2)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def servers(make, network, tmp_path_factory):
    assert mariadb.available(), "MariaDB is missing; scripts/setup.sh names its packages"
    servers = Servers(make("servers", network.hosts[1]), tmp_path_factory.mktemp("mariadb"))
    try:
        servers.start()
        yield servers
    finally:
        servers.maria.stop()


@pytest.fixture(scope="module")
def judge(make, network, servers):
    """The host serves with files written by hand, and then gets the agent."""
    judge = Judge(host := make("host", network.hosts[0]))
    host.shell(f"yum -y install etcd-py etcd-py-agent && useradd app && mkdir {RECORDS}")
    host.shell("sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf")  # The network has no name server.
    for program in ("database_application.py", "client.py"):
        host.write(f"/srv/{program}", Path(__file__).with_name("judge").joinpath(program).read_text())
    units = "/etc/systemd/system"
    host.write("/etc/nginx/sites-available/default", SITE)
    host.write(f"{units}/nginx.service.d/judge.conf", COUNTED)
    for name in ENGINES:
        host.write(f"{units}/{name}.service", COUNTED + APPLICATION.format(port=PORTS[name]))
        host.write(f"/etc/{name}/env", f"DATABASE_URL={stored(name, judge.values[name])}\n", mode=0o600)
    ports = " ".join(f"{name}={port}" for name, port in PORTS.items())
    host.shell(f"systemctl daemon-reload && systemctl start etcd-py {' '.join(PORTS)}")
    host.shell(f"systemd-run python3 /srv/client.py {RECORDS} {ports}")
    wait_until(lambda: all(map(judge.serves, PORTS)), "the services answer")

    # The first file has more variables than that written by hand, so each application is restarted.
    with judge.event(starts=1, may_fail=ENGINES):
        host.shell("etcd-py-agent adopt nginx --yes --start")
        judge.put(judge.logins())
        for name in ENGINES:
            own = f"--name {name} --prefix /{name} --target /etc/{name}/env --reload {name}.service"
            host.shell(f"etcd-py-agent init --plugin database {own} --start")
    return judge


@pytest.mark.parametrize(
    ("server", "fields"),
    [
        pytest.param(f"{SERVERS}:{CLOSED}", {"port": CLOSED}, id="port"),
        pytest.param(f"typo.invalid:{BLUE}", {"host": "typo.invalid"}, id="name"),
        pytest.param(f"{NOBODY}:{BLUE}", {"host": NOBODY}, id="host"),
    ],
)
def test_a_wrong_address(judge, server, fields):
    logins = judge.logins(**fields)
    with judge.mistake(waiting(*PORTS), server, *(login.address for login in logins.values())):
        judge.put({"nginx": server, **logins})


@pytest.mark.parametrize("field", ["password", "user", "database"])
def test_a_wrong_login(judge, field):
    logins = judge.logins(**{field: "typo"})
    with judge.mistake(waiting(*ENGINES), f"the {field}", *(login.address for login in logins.values())):
        judge.put(logins)


def test_the_last_server_is_deleted(judge):
    with judge.mistake(waiting("nginx"), "it has no server"):
        judge.host.shell(f"{ETCDCTL} del {KEYS['nginx']}")


def test_the_prefixes_are_deleted(judge):
    """Without a database, a template fails before there is anything to probe."""
    with judge.mistake(waiting("nginx") | dict.fromkeys(ENGINES, "FAILED"), "/nginx/", "/shop/", "/wiki/"):
        for name in PORTS:
            judge.host.shell(f"{ETCDCTL} del --prefix /{name}/")


def test_a_backend_that_answers_500(judge):
    with judge.mistake(waiting("nginx"), "answers 500"):
        judge.put({"nginx": f"{SERVERS}:{BROKEN}"})


def test_one_kill_after_a_good_change(judge):
    """The old login still works, so nothing but the rule keeps the agent from going back to it."""
    with judge.event(starts=1, may_fail=ENGINES):
        judge.values |= {"nginx": f"{SERVERS}:{GREEN}", **judge.logins(user="green")}
        judge.put(judge.values)
    before = {name: len(judge.records(name, "starts")) for name in ENGINES}
    with judge.event(starts=1, may_fail=ENGINES):
        judge.host.shell(f"systemctl kill --signal KILL {' '.join(ENGINES)}")
        wait_until(lambda: all(len(judge.records(name, "starts")) > before[name] for name in ENGINES))
        time.sleep(EARLY_S)  # The agent has looked at each unit by then.


def test_a_password_that_is_written_a_minute_early(judge, servers):
    logins = judge.logins(password="second")
    with judge.event(waiting(*ENGINES)):
        judge.put(logins)
        time.sleep(EARLIEST_S - AFTERMATH_S)
    with judge.event(starts=1, may_fail=ENGINES):
        user = logins["shop"].user
        servers.execute(f"ALTER ROLE {user} PASSWORD 'second'", f"ALTER USER {user} IDENTIFIED BY 'second'")
        judge.values |= logins


def test_addresses_that_are_written_early(judge, servers):
    values = {name: judge.values[name]._replace(port=STANDBY[name]) for name in ENGINES}
    values["nginx"] = f"{SERVERS}:{LATE}"
    with judge.event(waiting(*PORTS)):
        judge.put(values)
        time.sleep(EARLY_S - AFTERMATH_S)
    with judge.event(starts=1, may_fail=ENGINES):
        servers.start_backend(LATE)
        servers.start_databases(STANDBY)
        judge.values = values


def test_a_database_that_takes_no_writes_yet(judge, servers):
    """To a client, that is a standby before its promotion."""
    switch = (
        "ALTER ROLE blue SET default_transaction_read_only = {}",
        "SET GLOBAL read_only = {}",
    )
    logins = judge.logins(user="blue", password=PASSWORD)
    servers.execute(*(statement.format("on") for statement in switch))
    with judge.event(waiting(*ENGINES)):
        judge.put(logins)
    with judge.event(starts=1, may_fail=ENGINES):
        servers.execute(*(statement.format("off") for statement in switch))
        judge.values |= logins


def test_one_command_widens_the_sandbox_for_a_later_site(judge):
    host, server = judge.host, f"{SERVERS}:{BLUE}"
    host.write("/etc/nginx/conf.d/blog.conf", "server { listen 8090; access_log /home/blog/log; }\n")
    host.shell("mkdir /home/blog && systemctl reload nginx")
    with judge.event({"nginx": "FAILED"}):
        judge.put({"nginx": server})
    assert "`etcd-py-agent check-config --fix`" in host.refuses("etcd-py-agent status")
    with judge.event():
        host.shell("etcd-py-agent check-config --fix")
        judge.values["nginx"] = server
