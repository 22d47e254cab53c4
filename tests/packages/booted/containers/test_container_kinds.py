"""Further kinds of containers on one host: HAProxy, compose, restart policies, refusals and the sidecar."""

import json
from pathlib import Path

import pytest

from tests.packages.booted.containers.hosts import DSN, NGINX, OPTIONS, SITE, await_page, page

HOSTS = ["m1"]
DOCKER = "DOCKER_HOST=unix:///run/podman/podman.sock"
ENTRY_POINT = Path(__file__).parents[4] / "packaging/container/agent-entrypoint.sh"


@pytest.fixture
def m1(deployment):
    yield deployment.site["m1"]
    print(deployment.site["m1"].shell("journalctl -u etcd-py-agent -o cat -n 20"))
    # podman fails to remove a container that ends at that moment, such as that of the agent's check.
    remove = "podman rm -af -t 0"
    deployment.site["m1"].shell(f"rm -f /etc/etcd-py-agent/conf.d/*.toml; {remove} || {remove}")


def init(computer, name, options):
    command = (
        f"etcd-py-agent init --container {name} --name {name} --prefix /app/{name} {options} --yes --start"
    )
    print(computer.shell(f"{command} 2>&1"))


def test_adopt_names_the_missing_mount_and_works_with_it(deployment, m1):
    m1.write("/srv/single/site.conf", SITE.format(81))
    run = f"podman run -d --replace --name single {OPTIONS} -v /srv/single/site.conf:/etc/nginx/conf.d/a.conf"
    m1.shell(f"{run} {NGINX}")
    await_page(m1, 81, "blue")
    assert "add --container single" in m1.refuses("etcd-py-agent adopt nginx --yes")
    assert "running: single" in m1.refuses("etcd-py-agent adopt nginx --container other --yes")
    mount = "-v /srv/single/etcd-py-agent:/etc/nginx/etcd-py-agent:z"
    assert mount in m1.refuses("etcd-py-agent adopt nginx --container single --yes")
    deployment.ctl("put /nginx/upstreams/app/servers/1 127.0.0.1:8008")
    m1.shell(f"mkdir /srv/single/etcd-py-agent && {run} {mount} {NGINX}")
    m1.shell("etcd-py-agent adopt nginx --container single --yes --start")
    deployment.ctl("put /nginx/upstreams/app/servers/1 127.0.0.1:8009 --wait")
    assert page(m1, 81) == "green"
    m1.shell("echo 'nonsense;' >>/srv/single/site.conf")
    said = m1.refuses("etcd-py-agent plan --set /nginx/upstreams/app/servers/1=127.0.0.1:8008")
    assert 'nginx -t in the container single: unknown directive "nonsense"' in said
    m1.shell("truncate -s -10 /srv/single/site.conf && etcd-py-agent adopt nginx --undo --yes")
    assert page(m1, 81) == "blue"


def test_a_replaced_file_restarts_the_container_only_in_its_turn(deployment, m1):
    server, started = "/app/edge/upstreams/app/servers/1", "podman inspect -f '{{.State.StartedAt}}' edge"
    m1.write("/srv/edge/up.conf", SITE.format(82).splitlines()[0])
    m1.write("/srv/edge/site.conf", SITE.format(82).splitlines()[1])
    mounts = " ".join(f"-v /srv/edge/{name}.conf:/etc/nginx/conf.d/{name}.conf" for name in ("up", "site"))
    m1.shell(f"podman run -d --name edge --restart always {OPTIONS} {mounts} {NGINX}")
    deployment.write({server: "127.0.0.1:8008"})
    init(m1, "edge", "--plugin nginx --target /srv/edge/up.conf")
    deployment.settle()
    before = m1.shell(started)
    deployment.ctl("rollout halt web --reason test")
    m1.shell("sed -i '$a gzip onn;' /srv/edge/up.conf")
    deployment.write({server: "127.0.0.1:8009"})
    m1.wait_for("etcd-py-agent status | grep -q halted")
    assert (m1.shell(started), page(m1, 82)) == (before, "blue")
    deployment.ctl("rollout resume web")
    await_page(m1, 82, "green")
    deployment.settle()
    assert "restarting edge: /srv/edge/up.conf was replaced" in m1.shell("journalctl -u etcd-py-agent")
    before = m1.shell(started)
    m1.shell("sed -i '' /srv/edge/up.conf && sed -i '$a gzip onn;' /srv/edge/site.conf")
    assert '"onn"' in m1.refuses(f"etcd-pyctl put {server} 127.0.0.1:8008 --wait")
    assert (m1.shell(started), page(m1, 82)) == (before, "green")


@pytest.mark.parametrize(
    ("name", "create", "replace"),
    [("moved", "mv 1 now", "mv now 1 && mv 2 now"), ("linked", "ln -s 1 now", "ln -sfn 2 now")],
)
def test_a_change_reaches_a_container_whose_folder_was_replaced(deployment, m1, name, create, replace):
    server, folder = f"/app/{name}/upstreams/app/servers/1", f"/srv/{name}/now"
    for file, line in zip(("up", "site"), SITE.format(83).splitlines(), strict=True):
        m1.write(f"/srv/{name}/1/{file}.conf", line)
    m1.shell(f"cd /srv/{name} && {create}")
    m1.shell(f"podman run -d --name {name} {OPTIONS} -v {folder}:/etc/nginx/conf.d:ro {NGINX}")
    deployment.write({server: "127.0.0.1:8008"})
    init(m1, name, f"--plugin nginx --target {folder}/up.conf")
    deployment.settle()
    m1.shell(f"cd /srv/{name} && cp -a now/. 2 && {replace}")
    if name == "linked":
        deployment.ctl(f"put {server} 127.0.0.1:8009 --wait")
    else:
        assert "run `systemctl restart" in m1.refuses(f"etcd-pyctl put {server} 127.0.0.1:8009 --wait")
        m1.shell("systemctl restart etcd-py-agent")
    await_page(m1, 83, "green")
    deployment.settle()


def test_an_adopted_container_follows_its_releases(deployment, m1):
    server = "/app/released/upstreams/app/servers/1"
    m1.write("/srv/rel/1/web/site.conf", SITE.format(84))
    run = f"podman run --rm --replace --name web {OPTIONS} -v /srv/current/web:/etc/nginx/conf.d:ro {NGINX}"
    unit = f"[Service]\nExecStart={run}\nExecStop=podman stop -i web\nRestart=on-failure\nRestartSec=3\n"
    m1.write("/etc/systemd/system/web.service", unit)
    m1.shell("ln -s rel/1 /srv/current && systemctl daemon-reload && systemctl start web")
    await_page(m1, 84, "blue")
    deployment.write({server: "127.0.0.1:8008"})
    adopt = "etcd-py-agent adopt nginx --name released --yes"
    m1.shell(f"{adopt} --container web --prefix /app/released --start")
    for release, port, text in ((2, 8009, "green"), (3, 8008, "blue"), (4, 8009, "green")):
        deployment.settle()
        before = page(m1, 84)
        m1.shell(f"cp -a /srv/current/. /srv/rel/{release}")
        if release == 3:
            m1.shell("rm -r /srv/rel/3/web/.etcd-py-agent")
        m1.shell(f"cd /srv && ln -sfn rel/{release} current && systemctl restart web")
        m1.shell(f"rm -r /srv/rel/{release - 1}")
        await_page(m1, 84, before)
        deployment.ctl(f"put {server} 127.0.0.1:{port} --wait")
        assert page(m1, 84) == text
    drop_ins = "/etc/systemd/system/etcd-py-agent.service.d/*released*"
    m1.shell(f"rm {drop_ins} && systemctl daemon-reload && etcd-py-agent check-config --sandbox --fix")
    assert m1.shell(f"grep -h ReadWritePaths {drop_ins}") == 'ReadWritePaths="-/srv/rel"\n'
    m1.shell(f"{adopt} --undo")
    await_page(m1, 84, "blue")
    m1.shell("systemctl stop web")


def test_files_that_the_entry_point_writes(deployment, m1):
    """It fills conf.d from templates, as nginx's image does. The check sees them; adopt spares them."""
    entry = (
        "for each in /etc/nginx/templates/*; do cp $each /etc/nginx/conf.d/$(basename $each .template); done"
    )
    m1.write("/srv/filled/entry", f'#!/bin/sh\n{entry}\nexec "$@"\n', 0o755)
    m1.write("/srv/filled/templates/a.conf.template", SITE.format(85))
    m1.write("/srv/filled/own.conf", "")
    mounts = "-v /srv/filled/entry:/entry -v /srv/filled/templates:/etc/nginx/templates --entrypoint /entry"
    run = f"podman run -d --replace --name filled {OPTIONS} {mounts}"
    m1.shell(f"mkdir /srv/filled/conf.d && {run} -v /srv/filled/conf.d:/etc/nginx/conf.d {NGINX}")
    await_page(m1, 85, "blue")
    said = m1.shell("etcd-py-agent adopt nginx --container filled --name filled --yes 2>&1 || true")
    assert "from /etc/nginx/templates/a.conf.template at each start" in said
    assert m1.read("/srv/filled/conf.d/a.conf") == SITE.format(85)

    m1.shell(f"{run} -v /srv/filled/own.conf:/etc/nginx/conf.d/own.conf {NGINX}")
    await_page(m1, 85, "blue")
    template = 'contents = "{{ getv(\'/app/filled\') }}"\ndest = "/srv/filled/own.conf"'
    resource = (
        f'[resource]\nkeys = ["/app/filled"]\n[[template]]\n{template}\n[reload]\ncontainer = "filled"\n'
    )
    m1.write("/etc/etcd-py-agent/conf.d/filled.toml", f"{resource}[plugins.nginx]\n")
    deployment.write({"/app/filled": SITE.format(86).splitlines()[1]})
    assert "No check failed" in m1.shell("etcd-py-agent plan || true")
    assert 'duplicate upstream "app"' in m1.refuses(
        f"etcd-py-agent plan --set '/app/filled={SITE.format(86)}'"
    )


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
def test_whole_files(deployment, m1, program):
    name, text, run = {
        "nginx": (
            "site.conf",
            "server {{ listen 87; return {} {}; }}\n",
            f"-v /srv/nginx:/etc/nginx/conf.d:ro {NGINX}",
        ),
        "haproxy": (
            "haproxy.cfg",
            "listen web\n mode http\n bind :87\n"
            " http-request return status {} content-type text/plain string {}\n",
            "-v /srv/haproxy:/conf:ro localhost/web haproxy -W -db -f /conf/haproxy.cfg",
        ),
    }[program]
    m1.write(f"/srv/{program}/{name}", text.format(200, "blue"))
    m1.shell(f"podman run -d --name {program} {OPTIONS} {run}")
    await_page(m1, 87, "blue")
    prefix = f"--prefix /app/{program}/"
    said = m1.shell(f"etcd-py-agent adopt folder /srv/{program} {prefix} --container {program} --yes --start")
    assert "may answer worse" in said
    deployment.settle()
    merge = f"etcd-pyctl apply /srv/git-{program} --files {prefix} --check --wait --yes"
    for status, word, cause in (("200", "a b; c", "refused by m1"), ("500", "red", "answers 500")):
        m1.write(f"/srv/git-{program}/{name}", text.format(status, word))
        assert cause in m1.refuses(merge)
        await_page(m1, 87, "blue")
    m1.write(f"/srv/git-{program}/{name}", text.format(200, "green"))
    m1.shell(merge)
    assert page(m1, 87) == "green"


def test_haproxy(deployment, m1):
    m1.write("/srv/lb/0.cfg", "global\n stats socket /state/s level admin\nlisten own\n bind :8404\n")
    m1.shell("install -d -o 99 /srv/lbrun")
    haproxy = "--restart always -v /srv/lbrun:/state localhost/web haproxy -W -db -f /conf"
    m1.shell(f"podman run -d --name lb --user 99 --read-only {OPTIONS} -v /srv/lb:/conf:ro {haproxy}")
    server, frontend = "/app/lb/backends/app/servers/a", "/app/lb/frontends/web"
    deployment.write({server: "127.0.0.1:8008", f"{frontend}/bind": "8082", f"{frontend}/backend": "app"})
    for count in (1, 2):  # Earlier crashes do not count against a change.
        m1.shell("kill -9 $(podman inspect -f '{{.State.Pid}}' lb)")
        m1.wait_for(
            "podman inspect -f '{{.State.Status}} {{.RestartCount}}' lb | " + f"grep 'running {count}'"
        )
    init(m1, "lb", "--plugin haproxy")
    assert 'socket = "/srv/lbrun/s"' in m1.shell("cat /etc/etcd-py-agent/conf.d/lb.toml")
    await_page(m1, 8082, "blue")
    deployment.ctl(f"put {server} green:8009 --wait")
    assert page(m1, 8082) == "green"
    assert "connection refused" in m1.refuses(f"etcd-pyctl put {server} 127.0.0.1:8010 --wait")
    m1.write("/srv/lb/1.cfg", "nonsense\n")
    assert "haproxy -c in the container lb" in m1.refuses(f"etcd-py-agent plan --set {server}=127.0.0.1:8008")


def test_init_says_that_nothing_creates_the_container_anew(m1):
    m1.write("/srv/bare.env", "A=1\n")
    options = f"--rm {OPTIONS} --env-file /srv/bare.env -v /srv/records:/conf"
    m1.shell(f"podman run -d --name bare {options} localhost/web sleep 999")
    command = "etcd-py-agent init --plugin files --container bare --yes"
    assert "neither a unit nor compose" in m1.refuses(command)
    assert "-v that mounts /srv/other," in m1.refuses(f"{command} --target /srv/other/app.json")
    assert "omit --rm" in m1.refuses(f"{command} --target /conf/app.json")
    m1.refuses("ls /etc/etcd-py-agent/conf.d/*.toml")


@pytest.mark.parametrize(("policy", "status"), [("always", 1), ("no", 143)])
def test_a_container_without_a_unit_is_restarted_and_rolled_back(deployment, m1, policy, status):
    """Its user is not root, and a stop ends it with ``status``."""
    name, key = f"plain-{policy}", f"/app/plain-{policy}/databases/main"
    m1.write(f"/srv/{name}/db.env", f"DATABASE_URL={DSN.format('one')}\n")
    script = f"trap 'exit {status}' TERM; set -a; . /conf/db.env; python3 /shop.py 8001 & wait \\$!"
    mounts = f"-v /srv/{name}:/conf:ro -v /srv/shop.py:/shop.py --health-cmd 'curl -fs 127.0.0.1:8001'"
    options = f"--name {name} --user 77:77 --restart {policy} --health-interval disable {OPTIONS} {mounts}"
    m1.shell(f'podman run -d {options} localhost/web sh -c "{script}"')
    deployment.write({key: DSN.format("two")})
    init(m1, name, "--plugin database --target /conf/db.env")
    await_page(m1, 8001, "two")
    deployment.settle()
    assert "rolled" in m1.refuses(f"etcd-pyctl put {key} '{DSN.format('crash')}' --wait")
    await_page(m1, 8001, "two")
    m1.shell(f"podman stop {name}")
    deployment.write({key: DSN.format("one")})
    m1.wait_for(
        f"grep -q /one /srv/{name}/db.env && etcd-py-agent status | grep 'not running' | grep -v 'has failed'"
    )
    assert m1.shell("podman ps -q") == ""


@pytest.mark.parametrize("engine", ["podman", "docker"])
def test_compose_creates_the_container_anew(deployment, m1, engine):
    """With "docker", the agent finds only Docker's client, which uses podman's socket."""
    service = {
        "image": "localhost/web", "container_name": engine, "network_mode": "host", "env_file": "vars",
        "volumes": ["/usr:/usr:ro"], "command": "sleep 999", "stop_signal": "SIGKILL",
        "environment": {"FIXED": "1"}, "healthcheck": {"test": "[ -z $$SICK ]", "interval": "1h"},
    }  # fmt: skip
    m1.write(f"/srv/{engine}/docker-compose.yml", json.dumps({"version": "3", "services": {"app": service}}))
    m1.write(f"/srv/{engine}/vars", "TEXT=old\n")
    m1.shell(f"systemctl start podman.socket && cd /srv/{engine} && {DOCKER} docker-compose up -d")
    if engine == "docker":
        m1.shell("cp -rs /usr/bin /srv/bin && rm /srv/bin/podman")
        lines = f"[Service]\nEnvironment=PATH=/srv/bin {DOCKER}\n"
        m1.write("/etc/systemd/system/etcd-py-agent.service.d/path.conf", lines)
    deployment.ctl(f"put /app/{engine}/text first")
    init(m1, engine, "--plugin files")
    m1.shell(f"printf '[health]\\nretries = 1\\n' >>/etc/etcd-py-agent/conf.d/{engine}.toml")
    m1.shell("systemctl reload etcd-py-agent")
    deployment.ctl(f"put /app/{engine}/text 'a $b #c?d&e' --wait")
    assert m1.shell(f"podman exec {engine} printenv TEXT") == "a $b #c?d&e\n"
    for key, cause in (("sick", "its health check fails"), ("fixed", "also sets FIXED")):
        assert cause in m1.refuses(f"etcd-pyctl put /app/{engine}/{key} 2 --wait")
        deployment.ctl(f"del /app/{engine}/{key}")
        deployment.settle()
    assert "SICK" not in m1.shell(f"podman exec {engine} env")


def test_a_sidecar_joins_and_leaves_no_dead_host(deployment, m1):
    m1.write("/srv/entry", ENTRY_POINT.read_text(), 0o755)
    m1.write("/srv/pool", deployment.ctl("invite agent pool --shared --group side --read /side/"))
    resource = '[resource]\nprefix = "/side"\nkeys = ["/"]\n[plugins.files]\n'
    m1.write("/srv/side/a.toml", f'{resource}[[template]]\nsrc = "files:json.j2"\ndest = "/shared/a.json"\n')
    deployment.ctl("group set side --bake 1s")
    m1.shell("mkdir /srv/shared")
    mounts = (
        "-v /usr:/usr:ro -v /srv/entry:/entry -v /data -v /srv/pool:/run/secrets/etcd-py-invitation "
        "-v /srv/side:/etc/etcd-py-agent/conf.d -v /srv/shared:/shared"
    )
    for name, end in (("first", "stop"), ("second", "kill"), ("third", "stop")):
        deployment.ctl(f"put /side/name {name}")
        m1.shell(f"podman run -d --name {name} --hostname {name} {mounts} localhost/web /entry")
        m1.wait_for(f"grep -q {name} /srv/shared/a.json && etcd-pyctl fleet | grep -q {name}")
        deployment.ctl(f"put /side/other {name} --wait")
        m1.shell(f"podman {end} {name}")
        m1.wait_for(f"! etcd-pyctl fleet 2>&1 | grep -q {name}")
