"""nginx and HAProxy serve a certificate from a key, which is renewed badly, by another CA, and by ACME."""

import json
import subprocess
from pathlib import Path

import pytest
from cryptography import x509

from tests import markdown
from tests.packages.booted.deployments.deployment import MEMBERS, at_once
from tests.renewals import MIDDLE, NAMES, OTHER, OTHER_ROOT, REJECTED, ROOT, pem
from tests.waiting import SCENARIO_S

PAGE = markdown.read("docs/how-to/certificates.md")
RESOURCE = markdown.blocks(markdown.section(PAGE, "Serving a certificate from a key"))[0].text
HOOK = markdown.blocks(markdown.section(PAGE, "Renewing with certbot"))[0].text
PROXIES = ("nginx", "haproxy")
NGINX = """
server {
    listen 8443 ssl;
    ssl_certificate /etc/nginx/certificates/shop.pem;
    ssl_certificate_key /etc/nginx/certificates/shop.pem;
    return 200;
}
"""
HAPROXY = """
frontend shop
    bind :9443 ssl crt /etc/haproxy/certificates/shop.pem
    http-request return status 200
"""
PEBBLE = {
    "listenAddress": "127.0.0.1:14000",
    "managementListenAddress": "127.0.0.1:15000",
    "certificate": "/srv/pebble.pem",
    "privateKey": "/srv/pebble.pem",
}
CERTBOT = "REQUESTS_CA_BUNDLE=/srv/roots.crt certbot --non-interactive --server https://localhost:14000/dir"


@pytest.fixture(scope="module")
def layer(base, disks):
    command = [Path(__file__).parents[1] / "make_services.sh", base, disks / "certificates"]
    subprocess.run([*command, "certbot", "pebble"], check=True, timeout=SCENARIO_S)
    return disks / "certificates"


def start_pebble(computer):
    """Start a CA that validates nothing, and return its root."""
    computer.write("/srv/pebble.pem", pem(ROOT, names=["localhost"]))
    computer.write("/srv/pebble.json", json.dumps({"pebble": PEBBLE}))
    computer.write("/srv/roots.crt", ROOT.crt)
    variables = "-E PEBBLE_VA_ALWAYS_VALID=1 -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0"
    computer.shell(f"systemctl stop certbot.timer; systemd-run {variables} pebble -config /srv/pebble.json")
    computer.wait_for("curl -fs --cacert /srv/roots.crt https://localhost:15000/roots/0 >/srv/acme.crt")
    return computer.read("/srv/acme.crt")


@pytest.fixture(scope="module", autouse=True)
def proxies(deployment):
    first, roots = pem(MIDDLE, MIDDLE), ROOT.crt + OTHER_ROOT.crt + start_pebble(deployment.site["m1"])
    deployment.ctl("grant web --read /edge/")
    deployment.site["m1"].shell(put(deployment, first))

    def serve(host):
        computer = deployment.site[host]
        computer.write("/srv/roots.crt", roots)
        computer.write("/etc/nginx/conf.d/shop.conf", NGINX)
        computer.write("/etc/haproxy/haproxy.cfg", computer.read("/etc/haproxy/haproxy.cfg") + HAPROXY)
        for name in PROXIES:
            computer.write(f"/etc/{name}/certificates/shop.pem", first, 0o600)
            computer.write(f"/etc/etcd-py-agent/conf.d/{name}-tls.toml", RESOURCE.replace("nginx", name))
        computer.shell("systemctl reload-or-restart nginx haproxy && etcd-py-agent check-config --fix")
        deployment.start(host, "traffic", "visitors.py nginx=8443 haproxy=9443")

    at_once(serve, MEMBERS)
    wait_until_served(deployment, first)


def put(deployment, text):
    """Return the command that writes a certificate."""
    deployment.site["m1"].write("/srv/new.pem", text)
    return "etcd-pyctl put /edge/certificates/shop </srv/new.pem"


def wait_until_served(deployment, text):
    serial = str(x509.load_pem_x509_certificate(text.encode()).serial_number)
    for host in MEMBERS:
        for name in PROXIES:
            deployment.arrival_s(host, name, serial)


def renew(deployment, text):
    deployment.site["m1"].shell(f"{put(deployment, text)} --wait")
    wait_until_served(deployment, text)


def test_five_bad_certificates_and_then_another_ca(deployment):
    with deployment.event(PROXIES, most_failed_s=0):
        for kind, (text, cause) in REJECTED.items():
            said = deployment.site["m1"].refuses(f"{put(deployment, text)} --wait")
            deployment.expect(cause in said, f"{kind}: {said}")
        renew(deployment, pem(OTHER, OTHER))


def test_certbot_issues_and_renews(deployment):
    computer = deployment.site["m1"]
    computer.write("/usr/local/bin/publish-certificate", HOOK, 0o755)
    first = (
        "certonly --agree-tos --register-unsafely-without-email --webroot -w /tmp --cert-name shop "
        f"-d {','.join(NAMES)} --deploy-hook /usr/local/bin/publish-certificate"
    )
    with deployment.event(PROXIES, most_failed_s=0):
        for number, command in enumerate((first, "renew --force-renewal --no-random-sleep-on-renew"), 1):
            computer.shell(f"{CERTBOT} {command}")
            wait_until_served(deployment, computer.read(f"/etc/letsencrypt/archive/shop/cert{number}.pem"))


def test_an_overdue_renewal_is_reported(deployment):
    computer = deployment.site["m1"]
    with deployment.event(PROXIES, most_failed_s=0):
        renew(deployment, pem(MIDDLE, MIDDLE, days=(-85, 5.5)))
        computer.wait_for("etcd-pyctl doctor | grep 'was not renewed (days left: 5)'")
        computer.wait_for("curl -fs 10.0.0.2:9480/metrics | grep 'served_certificate_days_left.*} 5[.]'")


def test_a_name_is_dropped_by_force(deployment):
    computer, fewer = deployment.site["m1"], pem(MIDDLE, MIDDLE, names=NAMES[1:])
    with deployment.event(PROXIES, most_failed_s=0):
        computer.refuses(f"{put(deployment, fewer)} --wait")
        deployment.ctl("rollout force web")
        wait_until_served(deployment, fewer)
