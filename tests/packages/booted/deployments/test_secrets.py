"""A sealed password is rotated from git, and certbot renews a sealed certificate. Neither is found anywhere.

The tests run in the order of this file.
"""

import json
import shlex
import subprocess
import zlib
from base64 import b64decode, b64encode

import pytest

from tests import git_page
from tests.packages.booted.deployments.deployment import MEMBERS, at_once
from tests.packages.booted.deployments.test_renewals import (
    CERTBOT,
    HOOK,
    NGINX,
    RESOURCE,
    layer,  # noqa: F401
    start_pebble,
)
from tests.renewals import MIDDLE, NAMES, ROOT, pem
from tests.waiting import SCENARIO_S

KEYS, MERGE = git_page.SETTINGS.strip().replace("/shop/", "/app/"), git_page.MERGE.strip()
PASSWORDS = {"app_blue": "Bq7vLx2RfTn9KcWe", "app_green": "Zm4HsYd8JpUa3NgV"}
PLAIN = "Wd5CtXk6EoQi1MbS"
"""A value that is not sealed, which the search must find."""
INIT = "etcd-py-agent init --plugin database --prefix /app --target /etc/app/database.env --start"
SERVICES = ("login", "nginx")
ON_EACH_HOST = """
journalctl --all -o export; cat /var/log/etcd-py/*; curl -s 10.0.0.2:9480/metrics
for command in status 'status --json' plan check-config; do etcd-py-agent $command; done
cat /var/lib/etcd-py-agent/audit.jsonl
"""
COMMANDS = ("get --prefix /", "export /", "log -p /", "fleet", "doctor", "rollout status")


def search(needles, content):
    """Return the needles that the content has as they are, or in Base64 at any offset."""
    return [
        needle
        for needle in needles
        for form in (needle, *(b64encode(needle[shift:])[:-4] for shift in range(3)))
        if form in content
    ]


def contents(folder):
    return b"".join(path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file())


def commit_login(deployment, user):
    """Commit the sealed DSN of a user."""
    computer, url = deployment.site["m1"], f"postgres://{user}:{PASSWORDS[user]}@10.0.0.5/main"
    line = computer.shell(f"printf %s {url} | etcd-pyctl secret seal /app/databases/main").strip()
    computer.write("/srv/git/production/app.yaml", f"databases:\n  main: {line}\nnote: {PLAIN}\n")
    author = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "safe.directory=*")
    for words in (["init", "--quiet"], ["add", "--all"], ["commit", "--message", f"Log in as {user}"]):
        command = ["git", *author, *words]
        subprocess.run(command, cwd=computer.root / "srv/git", check=True, timeout=SCENARIO_S)


def say(deployment, script):
    """Run a script that must succeed, and keep its output for the search."""
    deployment.site["m1"].shell(f"({script}) >>/srv/said 2>&1 || ! tail /srv/said")


@pytest.fixture(scope="module", autouse=True)
def services(deployment):
    first, database = deployment.site["m1"], deployment.boot("db1")
    database.shell("cd /etc/postgresql/*/main && echo 'host all all samenet scram-sha-256' >>pg_hba.conf")
    database.shell("pg_conftool set listen_addresses '*' && systemctl restart postgresql")
    users = (f"CREATE USER {user} PASSWORD '{password}'" for user, password in PASSWORDS.items())
    for statement in ("CREATE DATABASE main", *users):
        database.wait_for(f"runuser -u postgres -- psql -c {shlex.quote(statement)}")
    deployment.ctl("grant web --read /app/ --read /edge/")
    first.shell("for top in /app/ /edge/; do etcd-pyctl secret keygen $top; done >/srv/private.key")
    for host in MEMBERS:
        first.shell(f"{f'ssh {host} ' * (host != 'm1')}etcd-py-agent secret add </srv/private.key")
    certificate, roots = pem(MIDDLE, MIDDLE), ROOT.crt + start_pebble(first)
    first.write("/srv/new.pem", certificate)
    first.shell("etcd-pyctl put /edge/certificates/shop --seal </srv/new.pem")
    commit_login(deployment, "app_blue")
    say(deployment, f"cd /srv/git; {KEYS}; etcd-pyctl apply $KEYS --yes")

    def serve(host):
        computer = deployment.site[host]
        computer.write("/srv/roots.crt", roots)
        computer.write("/etc/nginx/conf.d/shop.conf", NGINX)
        computer.write("/etc/nginx/certificates/shop.pem", certificate, 0o600)
        computer.write("/etc/etcd-py-agent/conf.d/tls.toml", RESOURCE)
        computer.shell(f"systemctl reload nginx && etcd-py-agent check-config --fix && {INIT}")
        computer.wait_for("test -e /etc/app/database.env")
        deployment.start(host, "traffic", "visitors.py nginx=8443")
        deployment.start(host, "logins", "logins.py")

    with deployment.bake_time("1s"):  # The first rollouts would take minutes.
        at_once(serve, MEMBERS)
        deployment.settle()
    for host in MEMBERS:
        deployment.arrival_s(host, "login", "app_blue")


def test_a_password_is_rotated_from_git(deployment):
    with deployment.event(SERVICES, most_failed_s=0), deployment.bake_time("3s"):
        commit_login(deployment, "app_green")
        say(deployment, f"cd /srv/git; {KEYS}; {MERGE}")
        deployment.site["db1"].shell("runuser -u postgres -- psql -c 'ALTER USER app_blue NOLOGIN'")
        for host in MEMBERS:
            deployment.arrival_s(host, "login", "app_green")


def test_certbot_renews_a_sealed_certificate(deployment):
    computer = deployment.site["m1"]
    computer.write("/usr/local/bin/publish-certificate", HOOK.replace("--wait", "--seal --wait"), 0o755)
    first = (
        "certonly --agree-tos --register-unsafely-without-email --webroot -w /tmp --cert-name shop "
        f"-d {','.join(NAMES)} --deploy-hook /usr/local/bin/publish-certificate"
    )
    with deployment.event(SERVICES, most_failed_s=0):
        for command in (first, "renew --force-renewal --no-random-sleep-on-renew"):
            say(deployment, f"{CERTBOT} {command}")
            served = {deployment.site[host].read("/etc/nginx/certificates/shop.pem") for host in MEMBERS}
            expected = computer.shell("cd /etc/letsencrypt/live/shop && cat fullchain.pem privkey.pem")
            deployment.expect(served == {expected}, "a host lacks the new certificate")


def test_a_search_finds_neither_secret(deployment):
    first = deployment.site["m1"]
    keys = [
        path.read_bytes().split(b"\n")[2] for path in first.root.glob("etc/letsencrypt/archive/shop/priv*")
    ]
    secrets = [*keys, *(password.encode() for password in PASSWORDS.values())]
    assert len(secrets) == 4
    first.shell("etcd-pyctl --endpoints https://10.0.0.1:2379 snapshot save /srv/snapshot.db")
    first.shell("etcd-pyutl backup restore /var/backups/etcd-py --data-dir /srv/restored")
    copies = json.loads(deployment.ctl("get --prefix /_last_good/ -w json"))["kvs"]
    history = ["git", "-c", "safe.directory=*", "log", "--patch"]
    with_plain = {
        "the snapshot": (first.root / "srv/snapshot.db").read_bytes(),
        "the restored archive": contents(first.root / "srv/restored"),
        "the repository": subprocess.check_output(history, cwd=first.root / "srv/git", timeout=SCENARIO_S),
        "the commands": first.shell("; ".join(f"etcd-pyctl {each} | cat -v" for each in COMMANDS)).encode(),
    }
    others = {
        "the jobs": first.read("/srv/said").encode(),
        "the last good state": b"".join(zlib.decompress(b64decode(each["value"])) for each in copies),
    }
    for host in MEMBERS:
        computer = deployment.site[host]
        with_plain[f"the disk of {host}"] = contents(computer.root / "var/lib/etcd-py")
        others[f"the archive of {host}"] = contents(computer.root / "var/backups/etcd-py")
        others[f"the logs of {host}"] = computer.shell(f"({ON_EACH_HOST}) 2>&1 | cat -v").encode()
    assert [place for place, content in with_plain.items() if not search([PLAIN.encode()], content)] == []
    assert all(others.values())
    assert [place for place, content in (with_plain | others).items() if search(secrets, content)] == []
