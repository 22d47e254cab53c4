"""An application on three hosts, behind nginx on a fourth, set up as docs/how-to/application.md prints it.

A failure is a request through nginx that gets no page. What an instance answers while it is out of the
traffic does not count. Each event ends with the values that it began with, or with other good ones.
"""

import re
import shlex
import time
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

import pytest

from tests import markdown
from tests.packages.booted.deployments.deployment import DOWN, MEMBERS, at_once
from tests.packages.booted.first_hour import PAGE, follow, follow_blocks, prepare
from tests.waiting import SCENARIO_S, wait_until

GUIDE = markdown.read("docs/how-to/application.md")
PROXY = "new"
PASSWORDS = {"app_blue": "Bq7vLx2RfTn9KcWe", "app_green": "Zm4HsYd8JpUa3NgV"}
RATE, DATABASE = "/shop/limits/rate", "/shop/databases/main"
SETTINGS = "currency: EUR\nlimits:\n  rate: 20\n"
CRASHES, ANSWERS_500 = -1, 0
"""Rates, as programs/shop.py treats them."""
REQUESTS_PER_S = 20
MOST_CRASH_S = 10
STOPPED = (8, 9)
"""The exit statuses of `--wait` for a change that does not reach all hosts."""
TABLES = {
    "main": "SELECT 'tea' AS name, 100 AS price",
    "moved": "SELECT 'coffee' AS name, 100 AS price",
    "outdated": "SELECT 'tea' AS title, 100 AS price",
}
"""The table `products` of each database. A login cannot tell that the application fails with the last one."""


class Values(NamedTuple):
    """What a page shows of the keys."""

    user: str
    product: str
    rate: str


def blocks(heading):
    return [block.text for block in markdown.blocks(markdown.section(GUIDE, heading))]


def save(computer, block):
    """Write a block of the guide to the file that its first line names."""
    computer.write(block.partition("\n")[0].removeprefix("# "), block)


def dsn(user, database):
    return f"postgres://{user}:{PASSWORDS[user]}@10.0.0.5/{database}"


def typing(text, value):
    """Return the commands of the guide, with the value that a person types at the question of `--seal`."""
    return re.sub(r"etcd-pyctl put .*--seal", lambda put: f"echo {shlex.quote(value)} | {put[0]}", text)


# --- the set-up -------------------------------------------------------------------------------------------


def create_databases(computer):
    computer.shell("cd /etc/postgresql/*/main && echo 'host all all samenet scram-sha-256' >>pg_hba.conf")
    computer.shell("pg_conftool set listen_addresses '*' && systemctl restart postgresql")
    computer.wait_for("pg_isready")
    lines = [f"CREATE USER {user} PASSWORD '{password}';" for user, password in PASSWORDS.items()]
    for name, rows in TABLES.items():
        lines += [f"CREATE DATABASE {name};", f"\\connect {name}", f"CREATE TABLE products AS {rows};"]
        lines.append(f"GRANT ALL ON products TO {', '.join(PASSWORDS)};")
    computer.write("/srv/shop.sql", "\n".join(lines) + "\n")
    computer.shell("runuser -u postgres -- psql -v ON_ERROR_STOP=1 </srv/shop.sql")


def install_application(computer):
    """Run the application with files that were written by hand."""
    computer.shell("useradd --system --user-group shop && install -d -o shop /srv/starts")
    computer.write("/srv/shop/shop", computer.read("/srv/shop.py"), 0o755)
    computer.write("/etc/shop/settings.yaml", SETTINGS)
    computer.write("/etc/shop/database.env", f"DATABASE_URL={dsn('app_blue', 'main')}\n", 0o600)
    save(computer, *blocks("1. Prepare the application"))
    computer.shell("chmod 755 /srv/shop /etc/shop && systemctl enable --now shop nginx")
    computer.shell("firewall-cmd --add-port 8080/tcp && firewall-cmd --permanent --add-port 8080/tcp")
    computer.wait_for("curl -fs 127.0.0.1:8080/healthz")


def add_proxy(deployment):
    """Let a further host join the group `edge`, as in the first hour."""
    prepare(deployment.boot(PROXY))
    follow_blocks(
        deployment.site, markdown.section(PAGE, "One more host").replace("group shop", "group edge")
    )


@pytest.fixture(scope="module", autouse=True)
def shop(deployment):
    first, hosts = deployment.site["m1"], [deployment.site[host] for host in MEMBERS]
    create_databases(deployment.boot("db1"))
    add_proxy(deployment)
    at_once(install_application, hosts)

    (storing,) = blocks("2. Store the settings and the DSN")
    first.write("/srv/shell", "FOLDER=/srv\n")
    first.write("/srv/settings.yaml", SETTINGS)
    follow(first, typing(storing, dsn("app_blue", "main")).replace("--nested", "--nested --yes"))
    key = first.read("/srv/shop.key")

    def set_up(computer):
        computer.write("/srv/shell", "FOLDER=/srv\n")
        computer.write("/srv/shop.key", key, 0o600)
        follow(computer, *blocks("3. Set up each host"))

    with deployment.bake_time("1s"):  # The first rollouts would take minutes.
        at_once(set_up, hosts)
        first.wait_for(
            f"test $(etcd-pyctl get --prefix --keys-only /services/shop/m | grep -c m) = {len(hosts)}"
        )
        deployment.settle()
    site, resource, start = blocks("4. Let nginx follow the instances")
    for block in (site, resource):
        save(deployment.site[PROXY], block)
    follow(deployment.site[PROXY], start)
    deployment.start(PROXY, "traffic", "customers.py")
    wait_for_pages(deployment, Values("app_blue", "tea", "20"))


# --- the oracle -------------------------------------------------------------------------------------------


def requests(deployment, since_s):
    """The answers that visitors have got since a time, each with its time."""
    return [(at_s, answer) for at_s, answer in deployment.record(PROXY, "requests") if at_s > since_s]


def latest_pages(deployment):
    """What each host has last shown to a visitor, within the last two seconds."""
    answers = (answer.split() for _, answer in requests(deployment, time.monotonic() - 2))
    return {host: Values(*values) for host, *values in answers if host != DOWN}


def wait_for_pages(deployment, values):
    """Wait until all hosts are in the traffic, and serve with these values."""
    wait_until(
        lambda: latest_pages(deployment) == dict.fromkeys(MEMBERS, values),
        lambda: f"all hosts serve {values}: {latest_pages(deployment)}\n{deployment.describe()}",
        SCENARIO_S,
        1,
    )


def starts(deployment):
    return {host: len(deployment.site[host].read("/srv/starts/shop").splitlines()) for host in MEMBERS}


@contextmanager
def event(deployment, *, most_failed_s=0):
    """Yield the values in force. Requests may fail only within one span of `most_failed_s`."""
    with deployment.event(()), deployment.bake_time("5s"):
        wait_until(lambda: len(latest_pages(deployment)) == len(MEMBERS), deployment.describe)
        try:
            yield latest_pages(deployment)["m1"]
        finally:
            answers = requests(deployment, deployment.begun_s)
            failed = [(at_s, answer) for at_s, answer in answers if answer.startswith(DOWN)]
            span_s = failed[-1][0] - failed[0][0] if failed else 0
            reasons = sorted({answer for _, answer in failed})
            figure = f"failed requests: {len(failed)} of {len(answers)}, within {span_s:.1f} s {reasons}"
            deployment.figures.append(figure)
        deployment.expect(span_s <= most_failed_s if most_failed_s else not failed, figure)
        expected = REQUESTS_PER_S * (time.monotonic() - deployment.begun_s)
        deployment.expect(len(answers) > expected / 2, f"the visitors have sent only {len(answers)} requests")


@contextmanager
def restarts(deployment, is_expected):
    """`is_expected` gets the sorted numbers of the application's starts on the hosts."""
    before = starts(deployment)
    yield
    counts = {host: count - before[host] for host, count in starts(deployment).items()}
    deployment.figures.append(f"starts: {counts}")
    deployment.expect(is_expected(sorted(counts.values())), f"unexpected starts of the application: {counts}")


def once_on_each_host(counts):
    return set(counts) == {1}


def only_on_the_canary(counts):
    return counts[-1] > 0 and not any(counts[:-1])


def give(deployment, script, statuses=(0,)):
    process = deployment.site["m1"].spawn(script.removeprefix("$ "))
    output = process.communicate(timeout=SCENARIO_S)[0]
    deployment.expect(process.returncode in statuses, f"{script}: status {process.returncode}: {output}")


def put_dsn(value):
    return typing(f"etcd-pyctl put {DATABASE} --seal --wait", value)


def take_back(deployment, values):
    """The canary must serve again without a command. Then the store gets its good values back."""
    try:
        wait_for_pages(deployment, values)
    finally:
        give(deployment, "etcd-pyctl rollout undo web --resource shop --keys")
    deployment.settle()
    wait_for_pages(deployment, values)


# --- the events -------------------------------------------------------------------------------------------


def test_a_good_dsn_and_a_setting_arrive_together(deployment):
    with event(deployment) as old, restarts(deployment, once_on_each_host):
        new, first = old._replace(product="coffee", rate="50"), deployment.site["m1"]
        sealed = first.shell(f"echo {dsn(old.user, 'moved')} | etcd-pyctl secret seal {DATABASE}").strip()
        first.write("/srv/both.yaml", f"databases:\n  main: {sealed}\n{SETTINGS.replace('20', new.rate)}")
        give(deployment, "etcd-pyctl apply /srv/both.yaml --nested --prefix /shop/ --yes --wait")
        wait_for_pages(deployment, new)
        pages = {tuple(answer.split()[1:]) for _, answer in requests(deployment, deployment.begun_s)}
        mixed = {page for page in pages if len(page) == len(new)} - {old, new}
        deployment.expect(not mixed, f"a visitor has seen one half of the change: {mixed}")


def test_the_password_is_rotated(deployment):
    rotation, _ = blocks("Rotating the password")
    with event(deployment) as old, restarts(deployment, once_on_each_host):
        give(deployment, typing(rotation, dsn("app_green", "main" if old.product == "tea" else "moved")))
        deployment.site["db1"].shell("runuser -u postgres -- psql -c 'ALTER USER app_blue NOLOGIN'")
        wait_for_pages(deployment, old._replace(user="app_green"))


def test_a_dsn_that_logs_in_but_breaks_the_application(deployment):
    with event(deployment) as old, restarts(deployment, only_on_the_canary):
        give(deployment, put_dsn(dsn(old.user, "outdated")), STOPPED)
        take_back(deployment, old)


def test_a_setting_that_crashes_the_application(deployment):
    with event(deployment, most_failed_s=MOST_CRASH_S) as old, restarts(deployment, only_on_the_canary):
        give(deployment, f"etcd-pyctl put --wait {RATE} -- {CRASHES}", STOPPED)
        take_back(deployment, old)


def test_the_canary_reboots_with_a_bad_value(deployment):
    def hosts_with_it():
        files = {host: deployment.site[host].read("/etc/shop/settings.yaml") for host in MEMBERS}
        return [host for host, text in files.items() if f"rate: {ANSWERS_500}\n" in text]

    with event(deployment) as old, restarts(deployment, only_on_the_canary):
        deployment.ctl(f"put {RATE} {ANSWERS_500}")
        (canary,) = wait_until(hosts_with_it, deployment.describe)
        starts_of_canary = partial(deployment.site[canary].read, "/srv/starts/shop")
        wait_until(lambda: starts_of_canary().endswith(f"\n{ANSWERS_500}\n"), deployment.describe)
        deployment.site[canary].shut_down()
        deployment.expect(hosts_with_it() == [canary], "the value was rolled back before the reboot")
        deployment.site[canary].start()
        take_back(deployment, old)
        deployment.expect(not hosts_with_it(), f"{hosts_with_it()} still have the bad value")
