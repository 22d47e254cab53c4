"""The judge of compose: a proxy, three replicas and a database, which a pipeline deploys."""

import json

import pytest

from tests.packages.booted.containers.hosts import DSN, HERE

HOSTS = ["m1"]
KEY = "/app/shop/databases/main"
TOKEN = "token-of-the-pipeline"
PROGRAMS = {
    "docker-compose-5": ("docker", "docker compose"),
    "docker-compose-5-on-podman": ("podman", "DOCKER_HOST=unix:///run/podman/podman.sock docker compose"),
    "podman-compose-1.0": ("podman", "podman-compose-1.0.6"),
    "podman-compose-1.3": ("podman", "podman-compose-1.3.0"),
    "podman-compose-1.5": ("podman", "podman-compose-1.5.0"),
}
SETTINGS = ("CapDrop", "ExtraHosts", "PortBindings", "RestartPolicy", "ShmSize")


@pytest.fixture(scope="module")
def m1(deployment):
    """Both engines have the images. The database's files are those of the host's PostgreSQL."""
    computer = deployment.site["m1"]
    deployment.ctl("group set web --bake 1s")
    computer.shell("""set -e; systemctl disable --now postgresql; systemctl stop etcd-py-agent
        cd /etc/postgresql/*/main && echo 'host all all all password' >>pg_hba.conf
        systemctl unmask docker.service docker.socket containerd.service
        systemctl enable --now docker.socket podman.socket && systemctl enable docker
        cd /srv/image && chmod 1777 tmp run
        tar c . | docker import - localhost/web
        for tag in 1.4 1.5 latest; do
            echo $tag >version
            for engine in podman docker; do tar c . | $engine import - localhost/shop:$tag; done
        done""")
    return computer


class Shop:
    """The project "live" of one program."""

    def __init__(self, computer, name):
        self.computer, self.name = computer, name
        self.engine, program = PROGRAMS[name]
        self.command = f"{program} -p live --env-file prod.env"
        self.folder = f"/srv/{name}"
        self.is_of_podman_compose = name.startswith("podman-compose")
        self.app = "live_app_1" if self.is_of_podman_compose else "live-app-1"

    def compose(self, words, tag):
        return self.computer.shell(f"cd {self.folder} && TAG={tag} TOKEN={TOKEN} {self.command} {words}")

    def remove(self):
        """Remove the project and its resource."""
        print(self.computer.shell("journalctl -u etcd-py-agent -o short-monotonic -n 25"))
        self.computer.shell("rm -f /etc/etcd-py-agent/conf.d/*.toml && systemctl stop etcd-py-agent")
        # podman refuses to remove a container before those that require it.
        engine = self.engine
        self.computer.wait_for(f'{engine} rm -f $({engine} ps -aq); [ -z "$({engine} ps -aq)" ]')
        self.computer.shell(f"podman pod rm -af && {engine} network prune -f")

    def deploy(self, tag, only=""):
        self.compose("up -d" if self.is_of_podman_compose else f"up -d --scale app=3 {only}", tag)

    def containers(self):
        """The description of each container, by name."""
        script = (
            f"{self.engine} inspect $({self.engine} ps -aq --filter label=com.docker.compose.project=live)"
        )
        return {each["Name"].lstrip("/"): each for each in json.loads(self.computer.shell(script))}

    def replicas(self):
        return [each for name, each in sorted(self.containers().items()) if "app" in name]

    def starts(self, service):
        found = self.containers().items()
        return [(each["Id"], each["State"]["StartedAt"]) for name, each in sorted(found) if service in name]

    def all_but_the_keys(self):
        """What no change of a key may touch."""
        return {
            name: {
                "state": each["State"]["Status"],
                "image": each["Image"],
                "command": [each["Path"], *each["Args"]],
                "variables": {
                    text
                    for text in each["Config"]["Env"] or ()
                    if not text.startswith(("DATABASE_", "HOSTNAME="))
                },
                "labels": each["Config"]["Labels"],
                "mounts": {(mount["Source"], mount["Destination"], mount["RW"]) for mount in each["Mounts"]},
                "networks": sorted(each["NetworkSettings"]["Networks"]),
                "check": each["Config"].get("Healthcheck"),
                **{setting: each["HostConfig"][setting] for setting in SETTINGS},
            }
            for name, each in self.containers().items()
        }

    def await_database(self, name):
        """Wait until each replica, and the proxy, answers from this database."""
        addresses = [
            next(iter(each["NetworkSettings"]["Networks"].values()))["IPAddress"] for each in self.replicas()
        ]
        assert len(addresses) == 3
        for address in (*(f"{each}:8000" for each in addresses), "127.0.0.1:8088"):
            self.computer.wait_for(f'[ "$(curl -s -m 5 {address})" = {name} ]')


@pytest.fixture(params=PROGRAMS)
def shop(request, deployment, m1):
    shop = Shop(m1, request.param)
    text = (HERE / "compose.yaml").read_text()
    if shop.is_of_podman_compose:  # It has --scale only since 1.4.
        text = text.replace("    env_file:", "    deploy: {mode: replicated, replicas: 3}\n    env_file:")
    m1.write(f"{shop.folder}/compose.yaml", text)
    m1.write(f"{shop.folder}/prod.env", "REGION=north\n")
    m1.write(f"{shop.folder}/db.env", f"GREETING=hello\nDATABASE_URL={DSN.format('one')}\n")
    m1.write(
        f"{shop.folder}/site.conf",
        "server { location / { proxy_pass http://app:8000; proxy_connect_timeout 1s; } }",
    )
    deployment.write({KEY: DSN.format("two")})
    m1.shell(f"{shop.engine} tag localhost/shop:1.4 localhost/shop:live")
    shop.deploy("live")
    yield shop
    shop.remove()


def test_nothing_changes_but_the_variables(deployment, m1, shop):
    def put(name):
        return f"etcd-pyctl put {KEY} '{DSN.format(name)}' --wait --timeout 5m"

    def assert_unchanged(name):
        shop.await_database(name)
        assert shop.all_but_the_keys() == before
        assert shop.starts("db") == database

    shop.await_database("one")
    before, database = shop.all_but_the_keys(), shop.starts("db")

    # The first good change comes while the tag has moved, and edits are not deployed.
    m1.shell(f"{shop.engine} tag localhost/shop:latest localhost/shop:live")
    m1.shell(f"cd {shop.folder} && sed -i s/hello/edited/ db.env")
    m1.shell(f"cd {shop.folder} && sed -i 's/cap_drop.*/shm_size: 1m/' compose.yaml")
    options = f"--plugin database --container {shop.app} --name {shop.name} --prefix /app/shop"
    said = m1.shell(f"etcd-py-agent init {options} --yes --start 2>&1")
    assert said.count("warning") == said.count("live_proxy_1 is down") == shop.is_of_podman_compose, said
    m1.wait_for(f"grep -q DATABASE_HOST {shop.folder}/db.env")
    deployment.settle()
    assert_unchanged("two")
    first, second, third = (each["State"]["StartedAt"][:19] for each in shop.replicas())
    assert first < second < third

    # A typo stops nothing.
    starts = shop.starts("")
    assert "the database does not exist" in m1.refuses(put("twoo"))
    assert shop.starts("") == starts

    # A value that answers 500 reaches one replica, until the engine calls it unhealthy.
    replicas = shop.starts("app")
    assert "rolled it back" in m1.refuses(put("sick"))
    assert f"{shop.app}: its health check fails" in m1.shell("journalctl -u etcd-py-agent -n 10")
    assert_unchanged("two")
    assert shop.starts("app")[1:] == replicas[1:]
    deployment.write({KEY: DSN.format("two")})
    deployment.settle()

    # The next deployment is compose's own affair, and the agent then keeps that one.
    shop.deploy("1.5", "--no-deps app")  # On podman, each `up` of Docker Compose replaces all that it covers.
    if not shop.is_of_podman_compose:
        assert shop.starts("db") == database
        shop.compose("restart proxy", "1.5")  # It has resolved the addresses of the old replicas.
    shop.await_database("two")
    earlier, before, database = before, shop.all_but_the_keys(), shop.starts("db")
    assert before[shop.app]["image"] != earlier[shop.app]["image"]
    assert {"GREETING=edited", f"TOKEN={TOKEN}", "REGION=north"} <= before[shop.app]["variables"]

    ids = {name: each["Id"] for name, each in shop.containers().items()}
    if shop.engine == "podman":  # The machine's network outlives a reboot, and with it the forwarded ports.
        m1.shell("podman stop -a")
    m1.reboot()
    if shop.engine == "podman":  # podman-restart.service fails on a chain of requirements.
        for service in ("db", "app", "proxy"):
            m1.shell(f"podman start {' '.join(name for name in ids if service in name)}")
    shop.await_database("two")
    deployment.settle()
    assert {name: each["Id"] for name, each in shop.containers().items()} == ids
    database = shop.starts("db")
    m1.shell(put("one"))
    assert_unchanged("one")
    assert TOKEN not in m1.shell("journalctl -o cat; cat /var/lib/etcd-py-agent/containers/*")


RICH = """
x-variables: &variables {URL: "db://${USER_OF_SHELL}@${HOST}/shop", POOL: "${POOL:-5}"}
services:
  app:
    image: localhost/shop:${TAG}
    command: [sh, -c, 'trap exit TERM; sleep 999 & wait', "${WORD:-none}"]
    environment: {<<: *variables, LINES: "a\\nb"}
    volumes: ["/usr:/usr:ro", ".:/project:ro", "data:/data", "/unnamed", {type: tmpfs, target: /scratch}]
    networks: {front: {aliases: [other]}, back: {}}
    hostname: own
    labels: {zone: "${ZONE:-a}"}
    user: "77"
    ulimits: {nofile: 500, nproc: 500}
    extra_hosts: ["db:10.0.0.9"]
    security_opt: [no-new-privileges]
    secrets: [token]
  beside:
    image: localhost/web
    command: [sh, -c, 'trap exit TERM; sleep 999 & wait']
    volumes: ["/usr:/usr:ro"]
    network_mode: service:app
networks: {front: {}, back: {}}
volumes: {data: {}}
secrets: {token: {environment: TOKEN}}
"""


@pytest.mark.parametrize("name", ["docker-compose-5", "docker-compose-5-on-podman"])
def test_a_copy_has_all_that_compose_gave(deployment, m1, name):
    """The agent writes the file of --env-file, which is also mounted."""
    shop, prefix = Shop(m1, name), f"/app/rich-{name}"
    shop.folder = f"/srv/rich-{name}"
    m1.write(f"{shop.folder}/compose.yaml", RICH)
    m1.write(f"{shop.folder}/prod.env", "HOST=db1\n")
    m1.shell(f"cd {shop.folder} && USER_OF_SHELL=a@b TAG=1.4 TOKEN={TOKEN} {shop.command} up -d")
    before = shop.all_but_the_keys()
    deployment.write({f"{prefix}/host": "db2"})
    m1.shell(
        f"etcd-py-agent init --plugin files --container {shop.app} --name rich-{name} --prefix {prefix} --yes"
    )

    def after_a_pass(script):
        m1.shell("etcd-py-agent once")
        return m1.shell(f"{shop.engine} exec {shop.app} sh -c '{script}'")

    def assert_one_network():
        pids = (each["State"]["Pid"] for each in shop.containers().values())
        assert len({m1.shell(f"readlink /proc/{pid}/ns/net") for pid in pids}) == 1

    try:
        assert after_a_pass("echo $URL $POOL; cat /run/secrets/token") == f"db://a@b@db2/shop 5\n{TOKEN}"
        before[shop.app]["variables"] ^= {"URL=db://a@b@db1/shop", "URL=db://a@b@db2/shop"}
        assert shop.all_but_the_keys() == before
        assert_one_network()

        deployment.write({f"{prefix}/word": "given"})
        assert after_a_pass("cat /run/secrets/token") == TOKEN
        before[shop.app]["command"][-1] = "given"
        assert shop.all_but_the_keys() == before
        assert_one_network()

        # Only compose can put a key into a label. It gets the tag and the user from the container.
        deployment.write({f"{prefix}/zone": "b"})
        if shop.engine == "podman":
            assert "live-beside-1" in m1.refuses("etcd-py-agent once")
            m1.shell("podman rm -f live-beside-1")
            del before["live-beside-1"]
        assert "${TOKEN}, whose value is not known" in m1.refuses("etcd-py-agent once")
        deployment.write({f"{prefix}/token": "new"})
        assert after_a_pass("echo $URL; cat /version /run/secrets/token") == "db://a@b@db2/shop\n1.4\nnew"
        assert without_labels(shop.all_but_the_keys()) == without_labels(before)
        assert_one_network()
    finally:
        shop.remove()


def without_labels(containers):
    """Compose labels a container with the file that it has got."""
    return {name: each | {"labels": None} for name, each in containers.items()}


IN_COMMAND = """
x-common: &common
  image: localhost/web
  command: [sh, -c, 'trap exit TERM; sleep 999 & wait']
  volumes: ["/usr:/usr:ro"]
  networks: [inner]
services:
  db: *common
  app:
    <<: *common
    image: localhost/shop:${TAG}
    command: [sh, -c, 'trap exit TERM; sleep 999 & wait', "${HOST}"]
    environment: {TOKEN: "${TOKEN}"}
    labels: {zone: "${ZONE}"}
    volumes: ["/usr:/usr:ro", "./data:/data:z"]
    privileged: false
    restart: ${POLICY:-no}
    extra_hosts: ["pay:${PAY:-127.0.0.1}"]
    shm_size: ${SHM:-1m}
    cap_drop: [CHOWN]
    deploy: {mode: replicated, replicas: 2}
    depends_on: [db]
  proxy: {<<: *common, depends_on: [app]}
networks: {inner: {}}
"""


@pytest.mark.parametrize("name", PROGRAMS)
def test_nothing_holds_back_a_key_in_the_command_or_a_label(deployment, m1, name):
    """Neither a moved tag, nor a broken edit, nor the containers on both sides of `depends_on`."""
    shop, prefix = Shop(m1, name), f"/app/command-{name}"
    shop.folder, shop.command = f"/srv/command-{name}", shop.command.replace("prod.env", ".env")
    m1.write(f"{shop.folder}/compose.yaml", IN_COMMAND)
    m1.write(f"{shop.folder}/.env", "HOST=db1\nZONE=a\n")
    m1.shell(f"mkdir {shop.folder}/data && {shop.engine} tag localhost/shop:1.4 localhost/shop:live")
    if shop.is_of_podman_compose:
        m1.shell(f"ln -sf {PROGRAMS[name][1]} /usr/bin/podman-compose")
    try:
        shop.command = f"POLICY=always PAY=10.0.0.9 SHM=2m {shop.command}"
        shop.compose("up -d", "live")
        before, database = without_labels(shop.all_but_the_keys()), shop.starts("db")
        deployment.write({f"{prefix}/host": "db1", f"{prefix}/zone": "a"})
        options = f"--plugin files --container {shop.app} --name command-{name} --prefix {prefix}"
        said = m1.shell(f"etcd-py-agent init {options} --yes 2>&1")
        assert said.count("warning") == said.count("live_proxy_1 is down") == shop.is_of_podman_compose, said
        m1.shell("etcd-py-agent once")
        m1.shell(f"{shop.engine} tag localhost/shop:latest localhost/shop:live")
        m1.write(f"{shop.folder}/compose.yaml", "services: [")
        for host, zone in (("db2", "a"), ("db1", "b")):  # First by copies, and then by compose.
            deployment.write({f"{prefix}/host": host, f"{prefix}/zone": zone})
            m1.shell("etcd-py-agent once")
            for each in (each for title, each in before.items() if "app" in title):
                each["command"][-1] = host
            assert without_labels(shop.all_but_the_keys()) == before
            assert shop.starts("db") == database
    finally:
        shop.remove()
