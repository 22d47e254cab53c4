"""Which variables a compose container gets from the agent's file, and which changes are refused."""

import json
import os
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from etcd_agent.adopt.container import default_target
from etcd_agent.config.agent_file import load
from etcd_agent.containers import engine, owners, privileged, replacement
from etcd_agent.containers.compose import service as compose
from etcd_agent.containers.compose.definition import Definition, project_files
from etcd_agent.containers.compose.deployment import deployments
from etcd_agent.containers.compose.interpolation import Origin, Part, assignments, expanded, text_of
from etcd_agent.containers.container import COMPOSE, Container
from etcd_agent.containers.copies import Copy
from etcd_agent.containers.service import ContainerService, warnings
from etcd_agent.errors import ReloadError
from etcd_agent.model.results import Applied
from etcd_agent.process.commands import Result


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Returns a function that gives the running service of a definition, with the agent's file on disk."""

    def deploy(service, present, text, *, name="app.env", files=(), labels=(), source='contents = ""'):
        dest = tmp_path / name
        dest.write_text(text)
        for other, content in {"compose.yaml": f"services:\n  app: {service}", **dict(files)}.items():
            (tmp_path / other).write_text(content)
        (tmp_path / "conf.d").mkdir()
        (tmp_path / "agent.toml").touch()
        (tmp_path / "conf.d/a.toml").write_text(
            f'[reload]\ncontainer = "app"\n[resource]\nkeys = ["/"]\n[[template]]\ndest = "{dest}"\n{source}'
        )
        (resource,) = load(str(tmp_path / "agent.toml")).resources
        own = {"service": "app", "project.working_dir": str(tmp_path), "project.config_files": "compose.yaml"}
        config = {
            "Labels": {COMPOSE + label: value for label, value in own.items()} | dict(labels),
            "Env": [f"{variable}={value}" for variable, value in present.items()],
            "Image": "shop:1.4",
            "User": "",
        }
        document = {"Name": "app", "Config": config, "State": {"Status": "running", "Pid": os.getpid()}}
        container, made = Container("docker", {"Id": "1", **document}), []

        def run_compose(words, variables, timeout_s):
            (path,) = (word.removeprefix("--file=") for word in words if word.startswith("--file="))
            project = yaml.safe_load(Path(path).read_text())
            made.append(SimpleNamespace(project=project, app=project["services"]["app"], variables=variables))
            return Result(0, "")

        monkeypatch.setattr(owners, "_known", {})
        monkeypatch.setattr(compose, "_copied", {})
        monkeypatch.setattr(compose, "_sharing", {})
        for function in ("find", "remembered"):
            monkeypatch.setattr(engine, function, lambda name: container)
        monkeypatch.setattr(engine, "replicas", lambda container: [container])
        monkeypatch.setattr(engine, "all_of", lambda engine: [container])
        monkeypatch.setattr(Copy, "try_out", lambda self: None)
        monkeypatch.setattr(replacement.Replacement, "replace", lambda _, copies, __: made.extend(copies))
        monkeypatch.setattr(engine, "has_image", lambda container, name: True)
        monkeypatch.setattr(privileged, "run", lambda *_, **__: Result(0, ""))
        monkeypatch.setattr(privileged, "run_hidden", run_compose)
        deployments.keep_in(str(tmp_path / "state"))
        service, applied = ContainerService.of(resource), Applied(1, (str(dest),), (str(dest),))
        service.observe(applied)

        def change(new_text):
            """Return the refusal, the command or the variables of a copy, or what compose gets if it runs."""
            if refusal := service.obstacle([str(dest)]) or service.overridden(str(dest), new_text.encode()):
                return refusal
            return reload(new_text)

        def reload(new_text):
            dest.write_text(new_text)
            made.clear()
            service.reload(applied, "reload")
            if made and isinstance(made[0], Copy):
                return made[0].command or dict(made[0].changes)
            return made[0] if made else {}

        return SimpleNamespace(
            change=change, reload=reload, container=container, service=service, applied=applied, dest=dest
        )

    return deploy


def restart_the_agent(tmp_path):
    owners._known.clear()
    deployments.keep_in(str(tmp_path / "elsewhere"))
    deployments.keep_in(str(tmp_path / "state"))


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("$A/${A}/$$A/$", "1/1/$A/$"),
        ("${EMPTY:-x}${EMPTY-y}${UNSET-z}", "xz"),
        ("${A:+x}${EMPTY:+y}${EMPTY+z}${UNSET+w}", "xz"),
        ("${UNSET:-${A:?needed}}!", "1!"),
    ],
)
def test_interpolation(template, expected):
    scope = {"A": [Part("1", Origin.OWN, "A")], "EMPTY": []}
    assert text_of(expanded(template, scope)) == expected


def test_the_lines_of_an_environment_file():
    text = "# A=0\nexport A=a b # c\nB='$x # y'\nC=\"1\\n\\$2 $A\"\r\nD=\nE='1\n2'\nF=a#b$c\n"
    expected = {"A": "a b", "B": "$$x # y", "C": "1\n$$2 $A", "D": "", "E": "1\n2", "F": "a#b$c"}
    assert assignments(text, "compose") == expected
    assert assignments(text, "compose", needs_braces=True)["F"] == "a#b$$c"
    assert assignments(text, "docker")["B"] == "'$$x # y'"


def test_only_the_agents_variables_change_and_a_deleted_one_goes(deploy):
    service = "{image: 'shop:${TAG}', env_file: app.env, environment: {TOKEN: '${TOKEN}', NEW: undeployed}}"
    shop = deploy(service, {"HOST": "db1", "OLD": "1", "TOKEN": "of the shell"}, "HOST=db1\nOLD=1\n")
    assert shop.change("HOST=db1\nOLD=1\n") == {}
    assert shop.change("HOST=db2\nTEXT='a $b'\n") == {"HOST": "db2", "TEXT": "a $b", "OLD": None}
    assert "another value of HOST" in shop.service.observe(shop.applied)[0].outdated


@pytest.mark.parametrize(
    ("environment", "present", "expected"),
    [
        ("{HOST: '${HOST}'}", {"HOST": "db1"}, {"HOST": "db2"}),
        ("[HOST]", {"HOST": "db1"}, {"HOST": "db2"}),
        ("['PGHOST=${HOST:-local}']", {"PGHOST": "db1"}, {"PGHOST": "db2"}),
        ("{<<: [{A: $HOST}, {B: $HOST}], B: own}", {"A": "db1", "B": "own"}, {"A": "db2"}),
        ("{URL: 'x://${USER}:${WORD}@${HOST}/a'}", {"URL": "x://u:p@:w@db1/a"}, {"URL": "x://u:p@:w@db2/a"}),
        ("{URL: '${HOST}:${PORT:-1}'}", {"URL": "db1:2"}, {"URL": "db2:2"}),
        ("{A: $HOST, UNDEPLOYED: $HOST}", {"A": "db1"}, {"A": "db2"}),
    ],
)
@pytest.mark.parametrize("name", [".env", "prod.vars"])
def test_a_value_arrives_by_interpolation(deploy, environment, present, expected, name):
    """Nothing names prod.vars, as after podman-compose's --env-file."""
    shop = deploy(f"{{environment: {environment}}}", present, "HOST=db1\nUNUSED=1\n", name=name)
    assert shop.change("HOST=db2\nUNUSED=2\n") == expected


def test_a_mounted_file_needs_a_new_container_too(deploy, tmp_path):
    shop = deploy("{environment: {HOST: '${HOST}'}}", {"HOST": "db1"}, "HOST=db1\n", name=".env")
    mount = {"Type": "bind", "Source": str(tmp_path), "Destination": "/project", "RW": True}
    shop.container.document["Mounts"] = [mount]
    assert shop.change("HOST=db2\n") == {"HOST": "db2"}


def test_in_a_shared_file_only_the_agents_lines_and_their_uses_count(deploy):
    lines = "# BEGIN etcd-py-agent:\nHOST={}\n# END etcd-py-agent: HOST\n"
    others = "URL=x://${HOST}/a\nOTHER=undeployed\n"
    present, source = {"HOST": "db1", "URL": "x://db1/a", "OTHER": "1"}, 'src = "database:env.j2"'
    shop = deploy("{env_file: app.env}", present, f"HOST=db1\n{others}", source=source)
    assert shop.change(lines.format("db2") + others) == {"HOST": "db2", "URL": "x://db2/a"}
    assert shop.reload(f"HOST=db1\n{others}") == {}


@pytest.mark.parametrize(
    ("service", "files"),
    [
        ("{<<: {env_file: [{path: app.env}]}}", {}),
        ("{env_file: '${STAGE}.env'}", {}),
        ("{extends: {file: base.yaml, service: b}}", {"base.yaml": "services: {b: {env_file: app.env}}"}),
        ("{}\ninclude: [more.yaml]", {"more.yaml": "services: {app: {env_file: app.env}}"}),
    ],
)
def test_ways_to_name_the_file(deploy, service, files):
    assert deploy(service, {}, "", files=files).change("HOST=db2\n") == {"HOST": "db2"}


def test_a_later_file_overrides_an_earlier_one(deploy):
    override = "services: {app: {environment: {HOST: !reset null}, env_file: !override [app.env]}}"
    shop = deploy(
        "{env_file: other.env, environment: [HOST=db1]}", {"HOST": "db1"}, "HOST=db1\n",
        files={"live.yaml": override}, labels={f"{COMPOSE}project.config_files": "compose.yaml,live.yaml"},
    )  # fmt: skip
    assert list(Definition.of(shop.container).env_files()) == [str(shop.dest)]
    assert shop.change("HOST=db2\n") == {"HOST": "db2"}


def test_the_files_are_found_if_compose_ran_in_another_folder():
    labels = {"project.working_dir": "/srv/deploy", "project.config_files": "deploy/a.yaml,b.yaml"}
    container = Container("podman", {"Config": {"Labels": {COMPOSE + n: v for n, v in labels.items()}}})
    assert project_files(container, "config_files") == ["/srv/deploy/a.yaml", "/srv/b.yaml"]


@pytest.mark.parametrize("edit", ["services: [", "", "services: {app: {environment: {URL: fixed}}}"])
def test_an_edit_that_is_not_deployed_holds_nothing_back(deploy, tmp_path, edit):
    shop = deploy("{environment: {URL: 'x://${HOST}'}}", {"URL": "x://db1"}, "HOST=db1\n", name=".env")
    (tmp_path / "compose.yaml").write_text(edit)
    restart_the_agent(tmp_path)
    assert shop.change("HOST=db2\n") == {"URL": "x://db2"}


def test_a_deletion_survives_a_restart_of_the_agent_and_no_value_is_stored(deploy, tmp_path):
    shop = deploy("{env_file: app.env}", {"A": "secret", "B": "2"}, "A=secret\nB=2\n")
    restart_the_agent(tmp_path)
    assert shop.reload("B=2\n") == {"A": None}
    stored = tmp_path / "state/containers/a.json"
    assert "secret" not in stored.read_text()
    assert (stored.stat().st_mode & 0o777, "A" in json.loads(stored.read_text())["earlier"]) == (0o600, True)


def test_without_its_compose_file_the_container_shows_the_way(deploy):
    shop = deploy("[", {"HOST": "db1"}, "HOST=db1\n")
    assert "cannot be read" in warnings(shop.service.resource)[0]
    assert shop.change("HOST=db2\nPORT=1\n") == {"HOST": "db2", "PORT": "1"}


@pytest.mark.parametrize(
    ("service", "present", "cause"),
    [
        ("{env_file: app.env, environment: {HOST: fixed}}", {"HOST": "fixed"}, "also sets HOST"),
        ("{env_file: app.env, environment: {HOST: '${UNSET}'}}", {"HOST": ""}, "also sets HOST"),
        ("{env_file: [app.env, later.env]}", {"HOST": "fixed"}, "also sets HOST"),
        ("{image: shop}", {}, "has no variable HOST"),
    ],
)
def test_a_value_that_cannot_arrive_is_refused(deploy, service, present, cause):
    assert cause in deploy(service, present, "HOST=db1\n", files={"later.env": "HOST=fixed"}).change(
        "HOST=db2\n"
    )


def test_an_override_that_is_not_deployed_is_no_obstacle(deploy):
    shop = deploy("{env_file: app.env, environment: {HOST: fixed}}", {"HOST": "db1"}, "HOST=db1\n")
    assert shop.change("HOST=db2\n") == {"HOST": "db2"}


@pytest.mark.parametrize(
    ("entry", "version", "reader"),
    [
        ("app.env", "", "compose"),
        ("{path: app.env, format: raw}", "", "docker"),
        ("app.env", "1.0.6", "docker"),
        ("{path: app.env, format: raw}", "1.5.0", "compose"),
    ],
)
def test_the_reader_of_a_file(deploy, entry, version, reader):
    labels = {"io.podman.compose.project": version and "shop", "io.podman.compose.version": version}
    source = 'src = "files:env.j2"\n[plugins.files]'
    shop = deploy(f"{{env_file: [{entry}]}}", {}, "", labels=labels, source=source)
    assert owners.owner_of(shop.container).env_reader(str(shop.dest)) == reader
    found = shop.change("A='a b'\n")
    assert 'set env_reader = "docker"' in found if reader == "docker" else found == {"A": "a b"}


COMMAND = "image: 'shop:${TAG}', command: [run, '${POOL}'], environment: {HOST: $HOST, TOKEN: $TOKEN}"


def test_compose_runs_only_for_a_key_in_another_setting_and_gets_the_shells_variables(deploy):
    shop = deploy(f"{{{COMMAND}}}", {"HOST": "db1", "TOKEN": "t"}, "HOST=db1\nPOOL=5\n", name=".env")
    assert warnings(shop.service.resource) == ()
    assert shop.change("HOST=db2\nPOOL=5\n") == {"HOST": "db2"}
    app = shop.change("HOST=db1\nPOOL=9\n").app
    assert (app["image"], app["command"]) == ("shop:1.4", ["run", "9"])
    assert app["environment"] == {"HOST": "db1", "TOKEN": "t"}
    assert shop.reload("HOST=db1\nPOOL=5\n").app["command"] == ["run", "5"]
    assert shop.reload("HOST=db1\nPOOL=5\n") == {}


@pytest.mark.parametrize("command", ["[run, $MODE, '--db=${HOST}']", "'run $MODE --db=${HOST}'"])
def test_the_rest_of_a_command_stays_as_the_container_has_it(deploy, command):
    shop = deploy(f"{{command: {command}, mem_limit: $MOST}}", {}, "HOST=db1\n", name=".env")
    shop.container.document["Config"]["Cmd"] = ["run", "fast", "--db=db1"]
    assert warnings(shop.service.resource) == () and not shop.service.health_problem(shop.applied)
    assert shop.change("HOST=db2\n") == ["run", "fast", "--db=db2"]
    assert "another command" in shop.service.health_problem(shop.applied)


def test_compose_splits_a_command_whose_value_has_several_words(deploy):
    shop = deploy("{command: 'run \"${FLAGS}\"'}", {}, "FLAGS='-a -b'\n", name=".env")
    config = shop.container.document["Config"]
    config["Cmd"] = ["run", "-a -b"]
    config["Cmd"] = shop.change("FLAGS=-c\n")
    assert config["Cmd"] == ["run", "-c"]
    assert shop.change("FLAGS='-a -b'\n").app["command"] == 'run "-a -b"'


def test_compose_does_not_run_without_a_value_of_the_shell(deploy):
    present = {"HOST": "db1", "TOKEN": "t"}
    shop = deploy(f"{{{COMMAND}, mem_limit: $MOST}}", present, "HOST=db1\nPOOL=5\n", name=".env")
    assert "mem_limit has ${MOST}" in warnings(shop.service.resource)[0]
    assert "mem_limit has ${MOST}" in shop.change("HOST=db1\nPOOL=9\n")
    assert shop.change("HOST=db2\nPOOL=5\n") == {"HOST": "db2"}


@pytest.mark.parametrize(
    "more",
    [
        "user: $WHO",
        "volumes: ['./a:/a']",
        "ports: ['80:8000']",
        "env_file: other.env",
        "networks: [other]",
        "depends_on: [db]",
    ],
)
def test_compose_gets_what_runs_and_not_an_edit_from_before_the_agent(deploy, more):
    present, files = {"HOST": "db1", "TOKEN": "t"}, {"other.env": "OTHER=1"}
    shop = deploy(f"{{{COMMAND}, {more}}}", present, "HOST=db1\nPOOL=5\n", name=".env", files=files)
    assert warnings(shop.service.resource) == ()
    app = shop.change("HOST=db1\nPOOL=9\n").app
    assert (app["command"], app["environment"]) == (["run", "9"], present)
    assert not app.get(more.partition(":")[0])


@pytest.mark.parametrize("edit", ["services: [", "services: {app: {env_file: app.env, privileged: true}}"])
@pytest.mark.parametrize("more", ["post_start: [{command: warm}]", "cap_drop: [ALL]"])
def test_compose_takes_the_place_of_a_copy_and_no_edit_holds_it_back(
    deploy, tmp_path, monkeypatch, more, edit
):
    def fail(copy):
        raise ReloadError("it would have another Ulimits")

    shop = deploy(f"{{env_file: app.env, privileged: no, {more}}}", {"HOST": "db1"}, "HOST=db1\n")
    monkeypatch.setattr(Copy, "try_out", fail)
    before = shop.change("HOST=db2\n").app
    assert before.items() >= {"privileged": False, **yaml.safe_load(more)}.items()
    (tmp_path / "compose.yaml").write_text(edit)
    restart_the_agent(tmp_path)
    assert shop.change("HOST=db3\n").app == before | {"environment": {"HOST": "db3"}}
    assert shop.reload("HOST=db2\n").app == before


def test_compose_gets_the_mounts_ports_and_networks_of_the_container(deploy):
    service = (
        "{env_file: app.env, mac_address: '02:00:00:00:00:01', volumes: ['${DATA}:/a:z', /unnamed],"
        " networks: {back: {ipv4_address: 10.1.0.9}}}\nnetworks: {back: {name: shared}}"
    )
    shop = deploy(service, {"HOST": "db1", "PRICE": "$5"}, "HOST=db1\n")
    shop.container.document.update(
        Mounts=[
            {"Type": "bind", "Source": "/srv/a", "Destination": "/a", "RW": True},
            {"Type": "volume", "Name": "shop_b", "Source": "/v/b", "Destination": "/b", "RW": False},
            {"Type": "volume", "Name": "0" * 64, "Source": "/v/c", "Destination": "/unnamed", "RW": True},
        ],
        HostConfig={"PortBindings": {"80/tcp": [{"HostIp": "::1", "HostPort": "81"}]}},
        NetworkSettings={"Networks": {"shared": {}}},
    )
    made = shop.change("HOST=db2\n")
    assert made.app["volumes"] == ["/srv/a:/a:z", "shop_b:/b:ro", "/unnamed"]
    assert (made.app["ports"], made.app["environment"]["PRICE"]) == (["[::1]:81:80/tcp"], "$$5")
    assert made.app["networks"] == {"shared": {"ipv4_address": "10.1.0.9"}}
    assert made.project["networks"]["shared"] == made.project["volumes"]["shop_b"] == {"external": True}


def test_a_container_that_compose_has_made_for_the_agent_is_of_the_same_deployment(deploy):
    shop = deploy(
        "{image: 'shop:${TAG}', environment: [A=1]}", {"A": "1", "OF_IMAGE": "1"}, "TAG=1.4\n", name=".env"
    )
    app = shop.change("TAG=1.5\n").app
    assert (app["image"], app["environment"]) == ("shop:1.5", {"A": "1"})
    labels = {
        f"{COMPOSE}service": "app",
        f"{COMPOSE}project.config_files": "/gone",
        f"{COMPOSE}config-hash": "b",
    }
    shop.container.document["Config"]["Labels"] = labels | app["labels"]
    assert Definition.of(shop.container).references == {"TAG"}
    assert shop.change("TAG=1.4\n").app["image"] == "shop:1.4"


def test_a_tied_container_follows_what_compose_has_made(deploy, monkeypatch):
    shop, swapped = deploy("{env_file: app.env, pre_stop: [{command: drain}]}", {"A": "1"}, "A=1\n"), []
    tie = {"Id": "2", "Name": "beside", "HostConfig": {"NetworkMode": "container:1"}}
    beside, new = Container("docker", tie), Container("docker", shop.container.document | {"Id": "3"})
    replicas = [shop.container]
    monkeypatch.setattr(engine, "all_of", lambda engine: [*replicas, beside])
    monkeypatch.setattr(privileged, "run_hidden", lambda *_: replicas.__setitem__(0, new) or Result(0, ""))
    monkeypatch.setattr(replacement.Replacement, "_swap", lambda _, copy, starts: swapped.append(copy))
    assert shop.change("A=2\n") == {}
    assert [(copy.original, copy.successors) for copy in swapped] == [(beside, {"1": new})]


def another(container, service, **state):
    document = json.loads(json.dumps(container.document)) | {"Id": "2", "Name": f"{service}-2"}
    document["Config"]["Labels"][f"{COMPOSE}service"] = service
    return Container("docker", document | {"State": document["State"] | state})


@pytest.mark.parametrize(("file", "is_named"), [("app.env", True), ("worker.env", False)])
def test_another_service_with_the_same_file_is_named(deploy, monkeypatch, file, is_named):
    shop = deploy(f"{{env_file: app.env}}\n  worker: {{env_file: {file}}}", {"A": "1"}, "A=1\n")
    monkeypatch.setattr(engine, "all_of", lambda _: [shop.container, another(shop.container, "worker")])
    assert ["worker-2" in each for each in warnings(shop.service.resource)] == [True] * is_named


def test_a_change_reaches_a_stopped_replica_too(deploy, monkeypatch):
    shop, copies = deploy("{env_file: app.env}", {"A": "1"}, "A=1\n"), []
    stopped = another(shop.container, "app", Status="exited", Pid=0, ExitCode=0)
    monkeypatch.setattr(engine, "replicas", lambda container: [container, stopped])
    monkeypatch.setattr(replacement.Replacement, "replace_stopped", lambda _, given: copies.extend(given))
    assert shop.change("A=2\n") == {"A": "2"}
    assert [(copy.original.name, copy.changes) for copy in copies] == [("app-2", {"A": "2"})]


@pytest.mark.parametrize(
    ("service", "name"), [("{env_file: app.env}", "app.env"), ("{environment: {HOST: '${HOST}'}}", ".env")]
)
def test_a_file_that_the_plugin_writes_whole_has_no_marks(deploy, service, name):
    shop = deploy(service, {"HOST": "db1"}, "HOST=db1\n", name=name, source='src = "database:env.j2"')
    assert shop.change("HOST=db2\n") == {"HOST": "db2"}
    assert "another value of HOST" in shop.service.health_problem(shop.applied)


def test_a_container_that_is_replaced_with_the_replicas_is_named(deploy, monkeypatch):
    shop = deploy("{env_file: app.env}", {"A": "1"}, "A=1\n")
    proxy = another(shop.container, "proxy")
    proxy.document["Dependencies"] = [shop.container.id]
    monkeypatch.setattr(engine, "all_of", lambda _: [shop.container, proxy])
    (warning,) = warnings(shop.service.resource)
    assert "proxy-2 is down" in warning and "depends_on" in warning


@pytest.mark.parametrize(
    ("service", "files", "expected"),
    [
        ("{env_file: '${STAGE:-app}.env'}", {}, "app.env"),
        ("{env_file: '${STAGE:-app}.env'}", {"prod.env": "A=1"}, None),
        ("{env_file: '${STAGE:-app}.env'}", {"app.env": "A=1", "prod.env": "A=2"}, "app.env"),
        ("{env_file: '${STAGE:-app}.env'}", {"app.env": "A=2"}, None),
        ("{env_file: '${STAGE:-test}.env'}", {}, None),
        ("{env_file: '${FILE:-app.env}'}", {"app.env": "A=1"}, "app.env"),
        ("{env_file: '${STAGE:-test}.env'}", {".env": "STAGE=app"}, "app.env"),
        ("{environment: {A: $A}}", {"prod.env": "A=1"}, None),
        ("{environment: {A: $A}}", {"prod.env": "A=1", ".env": "A=1"}, ".env"),
        ("{environment: {A: $A}}", {"prod.env": "A=1", ".env": "A=2"}, None),
        ("{environment: {A: $A}}", {"test.env": "A=2"}, ".env"),
    ],
)
def test_init_does_not_guess_a_file_that_the_pipeline_has_chosen(deploy, tmp_path, service, files, expected):
    labels = {"io.podman.compose.version": "1.5.0", "io.podman.compose.project": "shop"}
    shop = deploy(service, {"A": "1"}, "", files=files, labels=labels)
    assert default_target(shop.container, "database") == (expected and str(tmp_path / expected))


def test_compose_gets_what_the_shell_has_put_in_place_of_a_default(deploy):
    service = """
    command: [run, $A]
    restart: ${POLICY:-no}
    extra_hosts: ["pay:${PAY:-127.0.0.1}"]
    deploy: {replicas: "${COUNT:-2}", resources: {limits: {memory: "${MEMORY:-1m}", pids: 9}}}
    healthcheck: {interval: "${INTERVAL:-5s}", timeout: "${LIMIT:-1s}"}"""
    shop = deploy(service, {}, "A=1\nLIMIT=2s\n", name=".env")
    policy = {"Name": "on-failure", "MaximumRetryCount": 3}
    shop.container.document["HostConfig"] = {
        "RestartPolicy": policy,
        "ExtraHosts": ["pay:10.0.0.1"],
        "Memory": 7,
    }
    (warning,) = warnings(shop.service.resource)
    assert "${INTERVAL}" in warning and "set it in" in warning
    app = shop.change("A=2\nLIMIT=2s\n").app
    assert (app["restart"], app["extra_hosts"]) == ("on-failure:3", ["pay:10.0.0.1"])
    assert app["deploy"]["resources"]["limits"] == {"memory": "7", "pids": 9}


def test_a_stopped_replica_stays_stopped_after_compose(deploy, monkeypatch):
    shop, run = deploy("{command: [run, $A]}", {}, "A=1\n", name=".env"), []
    stopped = another(shop.container, "app", Status="exited", Pid=0, ExitCode=0)
    now = [shop.container, stopped]
    monkeypatch.setattr(engine, "replicas", lambda container: [container, stopped])
    monkeypatch.setattr(engine, "all_of", lambda engine: now)
    started = Container("docker", another(shop.container, "app").document | {"Id": "3"})
    monkeypatch.setattr(privileged, "run_hidden", lambda *_: now.__setitem__(1, started) or Result(0, ""))
    monkeypatch.setattr(privileged, "run", lambda words, *_, **__: run.append(words) or Result(0, ""))
    shop.change("A=2\n")
    assert [words for words in run if "stop" in words] == [("docker", "stop", "3")]


@pytest.mark.parametrize(("template", "is_repaired"), [("$A", True), ("old", False)])
def test_a_deployment_with_an_old_value_is_repaired_unless_its_file_states_that(
    deploy, template, is_repaired
):
    shop = deploy(f"{{env_file: .env, environment: {{A: {template}}}}}", {"A": "old"}, "A=new\n", name=".env")
    shop.container.document["Created"] = "2999-01-01T00:00:00Z"
    (state,) = shop.service.observe(Applied(1, (str(shop.dest),), ()))
    assert (bool(state.outdated), bool(state.drift)) == (is_repaired, not is_repaired)


def test_a_service_that_takes_only_its_tag_from_the_file_is_not_named(deploy, monkeypatch):
    services = "{environment: {A: $A}}\n  side: {image: 'shop:${TAG}'}"
    shop = deploy(services, {"A": "1"}, "A=1\nTAG=2\n", name=".env", source='src = "database:env.j2"')
    monkeypatch.setattr(engine, "all_of", lambda _: [shop.container, another(shop.container, "side")])
    assert warnings(shop.service.resource) == ()
