"""An nginx with three sites and two applications, while two wrong values are held.

The upstream `wiki` has a wrong port all the time, and `blog` a server that answers 500. The events change the
upstream `app`, the database of the application `orders`, and the settings of `shop`.
"""

import json
import re
import time
from contextlib import contextmanager

import pytest

from tests import markdown
from tests.packages.booted import mistakes
from tests.packages.booted.deployments.deployment import DOWN, MEMBERS, at_once
from tests.packages.booted.first_hour import PAGE, follow, follow_blocks
from tests.packages.booted.mistakes import BLUE, BROKEN, CLOSED, GREEN, RETIRED, SERVER, SETTINGS
from tests.waiting import WAIT_S, wait_until

CONNECTING = markdown.section(markdown.read("docs/how-to/application.md"), "A database connection")
DATABASE, DATABASE_HOST = "/app/databases/main", "10.0.0.5"
HELD = {"wiki": CLOSED, "blog": BROKEN}
SITES = ("app", *HELD)
ANSWERS = {"app": "green", "wiki": "blue", "blog": "blue", "shop": "EUR", "orders": DATABASE_HOST}
"""What each service answers between the events."""
SITE = "server {{ listen 80; server_name {0}.example.com; location / {{ proxy_pass http://{0}; }} }}\n"
MOST_SPREAD_S = 5
"""From the first host that serves again to the last."""
NOISE_S = 3
"""By how much the times of two equal rollouts may differ."""
AFTERMATH_S = 5
"""How long the judge waits for harm on a second host. A reload bakes for 3 s."""
STOPPED = (8, 9)
"""The exit statuses of `--wait` for a change that does not reach all hosts."""


def add_services(deployment, host):
    upstreams = (f"upstream {name} {{ server {BLUE}; }}\n" for name in HELD)
    deployment.site[host].write(
        "/etc/nginx/conf.d/sites.conf", "".join([*upstreams, *map(SITE.format, SITES)])
    )
    mistakes.add_services(deployment.site[host])
    deployment.start(host, "app", "postgres.py application", "EnvironmentFile=-/etc/app/database.env")


def start_database(computer, port):
    """To a client, a new port is a failover: the old address is dead, and the new one has the same data."""
    computer.shell(f"pg_conftool set port {port} && systemctl restart postgresql")
    computer.wait_for(f"pg_isready -p {port}")


def create_database(computer, login):
    computer.shell("cd /etc/postgresql/*/main && echo 'host all all samenet scram-sha-256' >>pg_hba.conf")
    computer.shell("pg_conftool set listen_addresses '*'")
    start_database(computer, 5432)
    user = login["user"]
    computer.write(
        "/srv/main.sql",
        f"CREATE USER {user} PASSWORD '{login['password']}'; CREATE DATABASE main OWNER {user};\n"
        f"\\connect main\nSET ROLE {user}; CREATE TABLE visits (at timestamp DEFAULT now());\n",
    )
    computer.shell("runuser -u postgres -- psql -v ON_ERROR_STOP=1 </srv/main.sql")


@pytest.fixture(scope="module")
def services(deployment):
    hosts = [deployment.site[host] for host in MEMBERS]
    storing, init = markdown.blocks(CONNECTING)
    follow(hosts[0], storing.text)
    create_database(deployment.boot("db1"), stored_login(deployment))
    at_once(lambda host: add_services(deployment, host), MEMBERS)
    for name, value in SETTINGS.items():
        deployment.ctl(f"put /shop/{name} '{value}'")
    deployment.ctl("grant web --read /app/ --read /shop/")
    with deployment.bake_time("1s"):  # The first rollouts would take minutes.
        follow_blocks(deployment.site, markdown.section(PAGE, "4. Let the agents adopt nginx"))
        at_once(lambda computer: follow(computer, init.text), hosts)
        at_once(lambda computer: computer.shell(mistakes.INIT), hosts)
        deployment.ctl(f"put {SERVER} {GREEN}")
        deployment.settle()
    for host in MEMBERS:
        deployment.start(host, "traffic", f"sites.py {' '.join(SITES)} orders=8080 shop={mistakes.SHOP_PORT}")
    wait_for_answers(deployment, ANSWERS)


@pytest.fixture(scope="module", autouse=True)
def idle_s(deployment, services):
    """The time of a good change on the idle group. Afterwards the two wrong values are in the store."""
    with deployment.event(()):
        seconds = time_good_change(deployment, "idle")
    for name, server in HELD.items():
        status, output = finish(begin(deployment, f"put /nginx/upstreams/{name}/servers/1 {server}"))
        assert status in STOPPED, output
    deployment.has_held_parts = True
    wait_for_answers(deployment, ANSWERS)
    return seconds


def stored_login(deployment):
    return json.loads(deployment.ctl(f"get {DATABASE} --print-value-only"))


def begin(deployment, command):
    return deployment.site["m1"].spawn(f"etcd-pyctl {command} --wait")


def finish(process):
    output = process.communicate(timeout=WAIT_S)[0]
    return process.returncode, output


def succeed(deployment, command):
    status, output = finish(begin(deployment, command))
    deployment.expect(status == 0, f"{command}: --wait has exited with {status}: {output}")


def wait_for_answers(deployment, answers):
    for host in deployment.hosts:
        for name, answer in answers.items():
            deployment.arrival_s(host, name, answer)


def time_good_change(deployment, title):
    """Return the seconds from the command to the last host, and then go back to the green server."""
    begun_s = time.monotonic()
    succeed(deployment, f"put {SERVER} {BLUE}")
    seconds = {host: deployment.arrival_s(host, "app", "blue") - begun_s for host in MEMBERS}
    deployment.measure(f"app: from the command, {title}", seconds.get)
    succeed(deployment, f"put {SERVER} {GREEN}")
    return max(seconds.values())


@contextmanager
def event(deployment, service):
    """An event that leaves all other services alone, and after which both wrong values are still held."""
    with deployment.event([service]):
        yield
        wait_for_answers(deployment, ANSWERS)
        for name in ANSWERS.keys() - {service}:
            deployment.expect(
                not harmed(deployment, name), f"{name} has failed on {harmed(deployment, name)}"
            )
        status = deployment.site["m1"].run("etcd-pyctl", "rollout", "status", "web").stdout
        for name in HELD:
            deployment.expect(f"upstream {name}" in status, f"the status does not name the upstream {name}")


def harmed(deployment, service):
    return [host for host in deployment.hosts if deployment.failed_s(host, service)]


# --- good changes -----------------------------------------------------------------------------------------


def test_a_good_change_of_another_part(deployment, idle_s):
    with event(deployment, "app"):
        seconds = time_good_change(deployment, "beside held parts")
        deployment.expect(seconds <= idle_s + NOISE_S, f"it took {seconds:.1f} s; when idle, {idle_s:.1f} s")
        deployment.expect(not harmed(deployment, "app"), "requests have failed")


def judge_repair(deployment, service, command):
    """Once the service is down on all hosts, give the command, and measure until each serves for good."""
    wait_for_answers(deployment, {service: DOWN})
    begun_s = time.monotonic()
    succeed(deployment, command)
    wait_for_answers(deployment, ANSWERS)
    seconds = {host: deployment.record(host, service)[-1][0] - begun_s for host in MEMBERS}
    deployment.measure(f"{service}: from the command", seconds.get, min(seconds.values()) + MOST_SPREAD_S)


@contextmanager
def retired(deployment, script):
    """Change the backend RETIRED on all hosts, with a script for sed."""

    def run(command):
        at_once(lambda host: deployment.site[host].shell(f"{command} && nginx -s reload"), MEMBERS)

    run(f"sed -i.before '{script}' {mistakes.BACKENDS}")
    try:
        yield
    finally:
        run(f"mv {mistakes.BACKENDS}.before {mistakes.BACKENDS}")


def test_a_dead_backend(deployment):
    with event(deployment, "app"):
        succeed(deployment, f"put {SERVER} {RETIRED}")
        with retired(deployment, f"/{RETIRED}/d"):
            judge_repair(deployment, "app", f"put {SERVER} {GREEN}")


def test_a_dead_database(deployment):
    with event(deployment, "orders"):
        login = stored_login(deployment) | {"port": 5433}
        start_database(deployment.site["db1"], login["port"])
        judge_repair(deployment, "orders", f"put {DATABASE} '{json.dumps(login)}'")


# --- the mistakes of test_group_mistakes.py ---------------------------------------------------------------


def judge_mistake(deployment, service, command, correction, harms=1):
    """The harm must end without a command. With the correction, at most `harms` hosts may have any."""
    try:
        status, output = finish(begin(deployment, command))
        deployment.expect(status in STOPPED, f"{command}: --wait has exited with {status}: {output}")
        time.sleep(AFTERMATH_S)
        wait_for_answers(deployment, ANSWERS)
    finally:
        succeed(deployment, correction)
    hosts = harmed(deployment, service)
    deployment.expect(len(hosts) <= harms, f"requests have failed on {hosts}")


def latest_revision(deployment, prefix):
    return deployment.ctl(f"log {prefix} -n 1").split()[1]


@pytest.mark.parametrize(("command", "harms"), mistakes.IN_NGINX)
def test_a_mistake_in_nginx(deployment, command, harms):
    with event(deployment, "app"):
        judge_mistake(deployment, "app", command, f"put {SERVER} {GREEN}", harms)


@pytest.mark.parametrize(("name", "value"), mistakes.IN_THE_APPLICATION)
def test_a_mistake_in_the_application(deployment, name, value):
    with event(deployment, "shop"):
        judge_mistake(
            deployment, "shop", f"put /shop/{name} '{value}'", f"put /shop/{name} '{SETTINGS[name]}'"
        )


def test_the_wrong_revision_is_reverted(deployment):
    with event(deployment, "app"):
        for server in (RETIRED, GREEN):
            succeed(deployment, f"put {SERVER} {server}")
        revert = f"revert /nginx/ --change {latest_revision(deployment, '/nginx/')} --yes"
        with retired(deployment, "s/200 old/503/"):
            judge_mistake(deployment, "app", revert, f"put {SERVER} {GREEN}", harms=0)


def test_a_mistake_while_a_good_change_bakes(deployment):
    def has_reached_canary():
        return any(deployment.record(host, "shop")[-1][1] == "USD" for host in MEMBERS)

    with event(deployment, "shop"):
        correction = f"revert /shop/ --to {latest_revision(deployment, '/shop/')} --yes"
        deployment.ctl("put /shop/currency USD")
        wait_until(has_reached_canary, deployment.describe)
        try:
            status, output = finish(begin(deployment, "put /shop/cache_mb 6400"))
            deployment.expect(status in STOPPED, f"--wait has exited with {status}: {output}")
            wait_for_answers(deployment, {"shop": "USD"})
            deployment.site["m1"].wait_for("etcd-pyctl rollout status web | grep 'files #.*DONE'")
        finally:
            succeed(deployment, correction)
        wait_for_answers(deployment, ANSWERS)
        # The good change and its revert each restart the application once.
        answers = ["".join(answer for _, answer in deployment.record(host, "shop")) for host in MEMBERS]
        spared = [each for each in answers if re.fullmatch(f"EUR({DOWN})?USD({DOWN})?EUR", each)]
        deployment.expect(len(spared) >= len(MEMBERS) - 1, f"the mistake has harmed several hosts: {answers}")


def test_a_mistake_while_one_host_is_off(deployment):
    """The host stays off, so this is the last event."""
    with event(deployment, "app"):
        deployment.site[deployment.hosts.pop()].cut_power()
        deployment.site["m1"].wait_for(f"etcd-pyctl get {SERVER}")  # It may have been the leader.
        judge_mistake(deployment, "app", f"put {SERVER} {BROKEN}", f"put {SERVER} {GREEN}", harms=0)
