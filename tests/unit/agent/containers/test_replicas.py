"""The order in which replicas are replaced, and what the agent concludes from an engine's answers."""

import itertools
import json
import os
import time
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from etcd_agent.adopt import container as derived
from etcd_agent.containers import copies, engine, entry_point, health, privileged, replacement, signals
from etcd_agent.containers.container import COMPOSE, Container
from etcd_agent.containers.copies import Copy
from etcd_agent.containers.replacement import Replacement
from etcd_agent.errors import BusyError, ConfigError, ReloadError
from etcd_agent.model.settings import Health, Resource
from etcd_agent.process.commands import Result

RESOURCE = Resource("shop", "", "/", (), (), health=Health(retries=0, interval_s=0))


class Podman:
    """Containers as descriptions. A container with SICK fails its health check. ``log`` has each step."""

    def __init__(self):
        self.documents, self.log, self._numbers = {}, [], itertools.count()

    def add(self, name, *, requires=(), project="shop", env=(), status="running"):
        labels = {"project": project, "service": name.partition("-")[0], "project.config_files": "a"}
        number = f"{next(self._numbers):012}"
        self.documents[number] = {
            "Id": number,
            "Name": name,
            "State": {"Status": status, "Pid": os.getpid()},
            "Dependencies": [each.id for each in requires],
            "NetworkSettings": {"Networks": {"inner": {"IPAddress": number}}},
            "Config": {
                "Labels": {COMPOSE + label: value for label, value in labels.items()},
                "Env": list(env),
                "Healthcheck": {"Test": ["CMD", "true"]},
            },
        }
        return self.inspect("podman", number)[0]

    def inspect(self, program, *ids):
        return [Container(program, json.loads(json.dumps(self.documents[each]))) for each in ids]

    def create(self, copy, name):
        variables = {**copy.original.variables, **copy.changes}
        needed = (
            copy.successors.get(each) or self.inspect("", each)[0]
            for each in copy.original.get("Dependencies")
        )
        env = [f"{variable}={value}" for variable, value in variables.items() if value]
        return self.add(name, requires=list(needed), env=env, status="created")

    def run(self, words, *_, **__):
        if words[1] == "exec":
            return Result(int("SICK" in self.inspect("", words[2])[0].variables), "")
        if words[1] == "rm":
            assert not any(words[-1] in each["Dependencies"] for each in self.documents.values())
            del self.documents[words[-1]]
        elif words[1] == "rename":
            self.documents[words[2]]["Name"] = words[3]
        elif words[0] == "sh":
            old, new, name = self.documents[words[4]], self.documents[words[5]], words[6]
            if words[2] == replacement._SWAP:
                old["Name"], old["State"]["Status"] = words[7], "exited"
                new["Name"], new["State"]["Status"] = name, "running" if words[8] else "created"
            else:
                del self.documents[new["Id"]]
                old["Name"], old["State"]["Status"] = name, "running"
            self.log.append(f"{'replace' if words[2] == replacement._SWAP else 'restore'} {name}")
        return Result(0, "")

    def replace(self, replicas, **changes):
        Replacement(RESOURCE, replicas).replace([Copy(each, changes) for each in replicas], lambda other: ())

    def names(self):
        return sorted(each["Name"] for each in self.documents.values())


@pytest.fixture
def podman(monkeypatch):
    podman = Podman()
    monkeypatch.setattr(engine, "inspect", podman.inspect)
    monkeypatch.setattr(engine, "all_of", lambda program: podman.inspect(program, *podman.documents))
    monkeypatch.setattr(privileged, "run", podman.run)
    monkeypatch.setattr(Copy, "create", lambda copy, name: podman.create(copy, name))
    monkeypatch.setattr(health, "_LEAST_PAUSE_S", 0)
    monkeypatch.setattr(
        signals, "reloader", lambda each, _: (each.name, "HUP") if each.name == "proxy" else None
    )
    monkeypatch.setattr(signals, "send", lambda name, *_: podman.log.append(f"reload {name}"))
    return podman


def shop_of(podman, env=()):
    database = podman.add("db")
    replicas = [podman.add(f"app-{number}", requires=[database], env=env) for number in (1, 2)]
    podman.add("proxy", requires=[database, *replicas])
    return replicas


def test_replicas_change_in_turn_and_then_what_requires_them(podman):
    podman.replace(shop_of(podman), A="1")
    assert podman.log == ["replace app-1", "reload proxy", "replace app-2", "reload proxy", "replace proxy"]
    assert podman.names() == ["app-1", "app-2", "db", "proxy"]


def test_a_replica_that_fails_is_the_only_one_and_its_original_returns(podman):
    replicas, before = shop_of(podman), json.dumps(podman.documents)
    with pytest.raises(ReloadError, match="container app-1: its health check fails"):
        podman.replace(replicas, SICK="1")
    assert podman.log == ["replace app-1", "restore app-1", "reload proxy"]
    assert json.dumps(podman.documents) == before


def test_nothing_waits_for_a_replica_if_the_others_fail_too(podman):
    podman.replace(shop_of(podman, env=["SICK=1"]), A="1")
    assert [step for step in podman.log if "app" in step] == ["replace app-1", "replace app-2"]


@pytest.mark.parametrize("is_rollback", [False, True])
def test_a_replacement_goes_on_after_a_kill(podman, monkeypatch, is_rollback):
    def kill(*_):
        raise SystemExit

    first, second = shop_of(podman)
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(health, "await_start", kill)
        podman.replace([first, second], **{"SICK" if is_rollback else "A": "1"})
    podman.add("app-2.etcd-py-new", status="created")
    (copy,) = (each for each in engine.all_of("podman") if each.name == "app-1")
    podman.replace([copy], SICK=None) if is_rollback else podman.replace([second], A="1")
    found = {each.name: each for each in engine.all_of("podman") if each.pid}
    assert podman.names() == sorted(found) == ["app-1", "app-2", "db", "proxy"]
    assert set(found["proxy"].get("Dependencies")) == {found[name].id for name in ("app-1", "app-2", "db")}


def test_an_original_without_a_successor_gets_its_name_back(podman):
    podman.add("app-2.etcd-py-old-0a", status="exited")
    podman.replace([podman.add("app-1")], A="1")
    assert podman.names() == ["app-1", "app-2"]


def test_a_container_of_another_project_stops_the_change_before_it_begins(podman):
    replica = podman.add("app-1")
    podman.add("monitor", requires=[replica], project="other")
    with pytest.raises(ReloadError, match="while monitor requires it"):
        podman.replace([replica], A="1")
    assert podman.log == []


def test_a_copy_requires_no_container_that_podman_would_start(podman):
    primary, former = podman.add("db"), podman.add("former", status="exited")
    assert Copy(podman.add("app-1", requires=[primary, former]))._required() == [primary.id]


@pytest.mark.parametrize(
    ("tail", "command"),
    [(["node", "npm", "start"], ["npm", "start"]), (["-e", "A=1", "node"], []), (["node", "node"], ["node"])],
)
def test_the_image_is_found_in_podmans_command(tail, command):
    words = ["podman", "run", "--name=a", "-d", *tail]
    config = {"CreateCommand": words, "Cmd": command or ["node"], "Image": "docker.io/library/node:latest"}
    found = copies._parts_of_command(Container("podman", {"Config": config, "Image": "0123"}))
    assert found == ([], ["--name=a", *tail[: -len(command) - 1]], command)


def test_a_copy_that_differs_is_removed_and_no_value_is_shown(monkeypatch):
    def described(**host):
        return Container(
            "docker", {"Id": "1", "Name": "a", "Config": {"Env": ["A=secret"]}, "HostConfig": host}
        )

    def refuse(copy, name):
        raise ReloadError("invalid variable A=secret")

    calls = []
    monkeypatch.setattr(Copy, "_by_api", lambda self, name: None)
    monkeypatch.setattr(engine, "inspect", lambda *_: [described(Memory=0)])
    monkeypatch.setattr(privileged, "run", calls.append)
    assert Copy(described()).create("b").id == "1"
    with pytest.raises(ReloadError, match="another Memory"):
        Copy(described(Memory=9)).create("b")
    assert calls == [("docker", "rm", "b")]
    monkeypatch.setattr(Copy, "_by_api", refuse)
    with pytest.raises(ReloadError, match=r"A=\*\*\*$"):
        Copy(described()).create("b")


@pytest.fixture
def engines(monkeypatch):
    """podman has ``containers``, and Docker's daemon does not answer."""
    host = SimpleNamespace(containers=[], unit="ActiveState=active\nUnitFileState=enabled", monitors=set())

    def output(words):
        if words[0] == "docker":
            raise ReloadError("Cannot connect to the Docker daemon")
        if words[1] == "ps":
            return "\n".join(each["Id"] for each in host.containers).encode()
        if found := [each for each in host.containers if {each["Id"], each["Name"]} & set(words)]:
            return json.dumps(found).encode()
        raise ReloadError("no such container")

    monkeypatch.delenv("DOCKER_HOST", raising=False)
    monkeypatch.setattr(engine, "_latest", {})
    monkeypatch.setattr(engine.shutil, "which", str)
    monkeypatch.setattr(engine, "_with_containers", lambda: host.monitors)
    monkeypatch.setattr(privileged, "output", output)
    monkeypatch.setattr(privileged, "run", lambda words: Result(0, host.unit))
    return host


def test_a_silent_docker_may_have_the_container_unless_the_host_does_not_use_it(engines):
    with pytest.raises(BusyError, match="Cannot connect"):
        engine.find("shop")
    engines.unit = "ActiveState=inactive\nUnitFileState=masked"
    assert engine.find("shop") is None
    engines.monitors = {"docker"}
    with pytest.raises(BusyError):
        engine.find("shop")


def test_a_running_replica_stands_for_the_named_one_and_a_one_off_is_no_replica(engines):
    podman = Podman()
    names = ("app-4", "app-10", "app-run-1", "app-5.etcd-py-old-0a", "app_tmp12")
    engines.containers = [podman.add(name).document for name in names]
    engines.containers[2]["Config"]["Labels"][f"{COMPOSE}oneoff"] = "True"
    assert [each.name for each in engine.replicas(engine.find("app-1"))] == ["app-4", "app-10"]


def test_a_task_of_swarm_is_refused_by_name(engines):
    labels = {"com.docker.swarm.task.id": "x"}
    engines.containers = [{"Id": "1", "Name": "web.1.x", "State": {}, "Config": {"Labels": labels}}]
    with pytest.raises(ConfigError, match="a task of Swarm"):
        derived.named("web.1.x")


@pytest.mark.parametrize(
    ("period_s", "age_s", "verdict", "has_failed"),
    [
        (300, 301, "unhealthy", True),
        (300, 0, "unhealthy", False),
        (5, 9, "starting", False),
        (0, 9, "unhealthy", False),
    ],
)
def test_the_start_period(period_s, age_s, verdict, has_failed):
    started = datetime.fromtimestamp(time.time() - age_s, UTC).isoformat()
    check = {"Test": ["CMD", "true"], "StartPeriod": period_s * 10**9}
    state = {"StartedAt": started, "Health": {"Status": verdict}}
    container = Container("docker", {"State": state, "Config": {"Healthcheck": check}})
    assert (container.start_timeout_s, container.has_failed_to_start) == (period_s + 90, has_failed)


@pytest.mark.parametrize(
    "described",
    [
        {"HostConfig": {"Mounts": [{"Target": "/conf/", "VolumeOptions": {"Subpath": "web"}}]}},
        {"Config": {"CreateCommand": ["--mount", "type=volume,src=a,dst=/conf,subpath=web"]}},
    ],
)
def test_the_subpath_of_a_volume(described):
    mount = {"Type": "volume", "Source": "/volumes/a", "Destination": "/conf", "RW": True}
    container = Container("docker", {"Mounts": [mount], **described})
    assert container.on_host("/conf/site") == "/volumes/a/web/site"
    assert container.inside("/volumes/a/site") is None


def test_what_an_entry_point_has_written(monkeypatch):
    changes = (
        "C /etc\nC /etc/nginx\nC /etc/nginx/conf.d\nA /etc/nginx/conf.d/a.conf\nA /etc/nginx/templates\n"
        "A /etc/mtab\nA /etc/own.pem\nD /etc/nginx/conf.d/sub/b.conf\nA /var/cache/nginx/x\n"
    )
    mount = {"Type": "bind", "Source": "/srv", "Destination": "/etc/nginx/templates", "RW": False}
    container = Container("podman", {"Mounts": [mount], "HostConfig": {"Tmpfs": {"/opt/a": "", "/tmp": ""}}})
    monkeypatch.setattr(privileged, "output", lambda words: changes.encode())
    assert entry_point.written_paths(container) == ["/etc/nginx/conf.d", "/etc/own.pem", "/opt/a"]


@pytest.mark.parametrize(
    ("config", "command", "expected"),
    [
        ([], "nginx", "from /etc/nginx/templates/a.conf.template"),
        (
            ["NGINX_ENVSUBST_TEMPLATE_DIR=/t", "NGINX_ENVSUBST_TEMPLATE_SUFFIX=.in"],
            "nginx",
            "from /t/a.conf.in",
        ),
        (
            ["NGINX_ENVSUBST_OUTPUT_DIR=/out"],
            "envsubst </a >'/etc/nginx/conf.d/a.conf'&& nginx",
            "the command",
        ),
        (["NGINX_ENVSUBST_OUTPUT_DIR=/out"], "cat /etc/nginx/conf.d/a.conf", ""),
    ],
)
def test_a_file_that_each_start_overwrites(config, command, expected):
    container = Container(
        "podman", {"Name": "web", "Path": "sh", "Args": [command], "Config": {"Env": config}}
    )
    found = entry_point.writer_of(container, "/etc/nginx/conf.d/a.conf", lambda path: True)
    assert expected in found
    assert bool(found) is bool(expected)


def test_a_stopped_replica_gets_the_variables_and_stays_stopped(podman):
    replicas = [podman.add("app-1"), podman.add("app-2", status="exited")]
    Replacement(RESOURCE, replicas).replace_stopped([Copy(replicas[1], {"A": "1"})])
    (stopped,) = (each for each in engine.all_of("podman") if each.name == "app-2")
    assert (stopped.variables, stopped.status, podman.names()) == ({"A": "1"}, "created", ["app-1", "app-2"])


@pytest.mark.parametrize(("count", "reloads"), [(1, 0), (2, 2)])
def test_a_proxy_learns_that_a_replica_with_the_same_address_is_back(podman, monkeypatch, count, reloads):
    """nginx avoids a server for 10 s after a failure, so the next replica's stop would leave it none."""
    monkeypatch.setattr(Container, "addresses", {"inner": "10.0.0.1"})
    podman.add("proxy")
    podman.replace([podman.add(f"app-{number}") for number in range(count)], A="1")
    assert podman.log.count("reload proxy") == reloads
