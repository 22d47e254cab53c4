"""What the agent concludes from mount tables, descriptions of containers, and environment files."""

import json
import os
import random
import subprocess
import tracemalloc

import pytest
from etcd_agent_plugins.common import envfile
from etcd_agent_plugins.database import in_container, shared_file
from etcd_agent_plugins.nginx.configuration import Configuration

from etcd_agent import Target, surroundings
from etcd_agent.config.agent_file import load
from etcd_agent.containers import environment
from etcd_agent.containers.container import Container
from etcd_agent.containers.files import ContainerFiles
from etcd_agent.containers.network import ContainerNetwork
from etcd_agent.disk import mounts
from etcd_agent.errors import ConfigError, RenderError


def texts(alphabet):
    chance = random.Random(49)
    return ["".join(chance.choices(alphabet, k=chance.randrange(9))) for _ in range(500)]


def with_mounts(**sources):
    described = [
        {"Type": "bind", "Source": str(source), "Destination": f"/{name.replace('_', '/')}", "RW": False}
        for name, source in sources.items()
    ]
    return Container("podman", {"Name": "web", "Mounts": described})


def test_any_path_survives_the_mount_table():
    for name in texts("a0 4\t\n\\é\r"):
        escaped = "".join(f"\\{ord(each):03o}" if each in " \t\n\\" else each for each in name)
        line = f"9 1 8:1 /x{escaped}//deleted /{escaped} rw - ext4 /dev/sda1 rw\n"
        assert mounts.parse(line) == (("8:1", f"/x{name}", f"/{name}", True),)


@pytest.mark.parametrize("reader", ["docker", "compose", "shell"])
def test_any_variable_is_read_as_it_was_written(reader):
    for value in texts("a '\"\\$`#=?;é"):
        variables = {"A": value, "B": "'"}
        assert environment.variables_in(envfile.lines(variables, reader=reader), reader) == variables


def test_a_shared_file_of_an_engine_takes_any_value_and_its_successor():
    for value in texts("a '\"\\$`#=?;"):
        content = b"A=0\nOTHER=it's\n"
        for each in (value, "next"):
            own = envfile.lines({"A": each}, reader="docker").encode()
            content = shared_file.merged(shared_file.VERBATIM, "/a.env", own, content)
            assert content.decode().split("\n")[1::2] == [f"A={each}", "OTHER=it's"]


def test_an_engine_cannot_get_a_line_feed():
    with pytest.raises(RenderError, match="A: --env-file cannot hold"):
        envfile.lines({"A": "1\nB=2"}, reader="docker")


@pytest.mark.parametrize(
    ("present", "gets_all", "expected"),
    [
        ({"A": "one", "B": "two", "C": "3"}, True, ""),
        ({"A": "one"}, True, "no variable B"),
        ({"RENAMED": "one"}, False, ""),
        ({}, False, "no variable A"),
        ({"A": "'one'"}, True, 'another value of A (set env_reader = "docker")'),
    ],
)
def test_differences_of_variables(present, gets_all, expected):
    assert environment.difference({"A": "one", "B": "two"}, present, gets_all=gets_all) == expected


def test_the_deepest_mount_translates_a_path():
    container = with_mounts(etc="/srv/a", etc_sites="/srv/b")
    assert container.on_host("/etc/sites/x") == "/srv/b/x"
    assert container.inside("/srv/a/x") == "/etc/x"
    assert container.inside("/srv/a/sites/x") is None
    assert container.inside("/srv/ab") is None


def test_a_link_never_leads_from_a_mount_to_the_host(tmp_path):
    for name, target in {"enabled": "/conf/site", "out": "../../../etc/passwd", "loop": "loop"}.items():
        (tmp_path / name).symlink_to(target)
    files = ContainerFiles(with_mounts(conf=tmp_path))
    assert files.on_host("/conf/enabled") == str(tmp_path / "site")
    assert files.real("/conf/out") == "web:/etc/passwd"
    assert files.on_host("/conf/loop") is None


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ({"ExitCode": 1}, True),
        ({"ExitCode": 1, "StoppedByUser": True}, False),
        ({"ExitCode": 137}, False),
        ({"ExitCode": 137, "OOMKilled": True}, True),
        ({"ExitCode": 0, "FinishedAt": "2026-01-01T00:00:01Z"}, True),
        ({"ExitCode": 0, "FinishedAt": "2026-01-01T01:00:00Z"}, False),
        ({"ExitCode": 0, "Status": "restarting"}, True),
    ],
)
def test_a_crash_or_a_stop(state, expected):
    state = {"Status": "exited", "StartedAt": "2026-01-01T00:00:00.123456789Z", **state}
    assert Container("docker", {"State": state}).may_have_crashed is expected


def test_upstreams_are_found_without_a_main_file():
    files = {
        "/a": b"upstream web { server a:1; } server { location / { proxy_pass http://web; } }",
        "/b": b"upstream db { server a:1; } server { proxy_pass db; }",
        "/c": b"# Written by etcd-py-agent;\n# The servers of /streams/mail\nserver a:1;",
    }
    upstreams = (each for each in Configuration.of_only(files).directives() if each.is_upstream)
    found = {each.arguments[0]: each.context for each in upstreams}
    assert found == {"web": "http", "db": "stream", "mail": "stream"}


def config_with(tmp_path, lines):
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "agent.toml").write_text('[reloads.box]\ncontainer = "web"\n')
    resource = f'[resource]\nkeys = ["/"]\n[[template]]\ncontents = ""\ndest = "/srv/a"\n{lines}'
    (tmp_path / "conf.d/a.toml").write_text(resource)
    return load(str(tmp_path / "agent.toml"))


def test_a_name_cannot_be_an_option(tmp_path):
    with pytest.raises(ConfigError, match="expected the name of a container"):
        config_with(tmp_path, '[reload]\ncontainer = "--all"')


def test_a_login_gets_the_paths_of_the_host(monkeypatch):
    monkeypatch.setattr(surroundings, "network", lambda: ContainerNetwork(with_mounts(tls="/srv/tls")))
    login = {"password": "/a", "parameters": json.dumps({"sslkey": "/tls/key", "sslpassword": "/b"})}
    targets = [Target("database", "a", (address,), {"key": "/tls/key"}, login) for address in ("db:1", "/x")]
    tried, untried = in_container.probe(targets, list)
    assert (tried.settings["key"], tried.login["password"]) == ("/srv/tls/key", "/a")
    assert json.loads(tried.login["parameters"]) == {"sslkey": "/srv/tls/key", "sslpassword": "/b"}
    assert untried.cause == "/x is not mounted from the host"


def test_the_mounts_of_ended_containers_take_no_memory(monkeypatch):
    monkeypatch.setattr(mounts, "_SETUP_S", float("inf"))
    processes = mounts._Processes()
    tracemalloc.start()
    try:
        for scan in range(30):
            table = "\n".join(f"1 0 8:1 /{scan}-{n} /at/{n} rw" for n in range(1000))
            monkeypatch.setattr(mounts, "_read", lambda pid, table=table: table)
            assert f"{scan}-0" in next(iter(processes.scan().values()))
        assert tracemalloc.get_traced_memory()[0] < 4 << 20
    finally:
        tracemalloc.stop()


def test_a_process_is_read_until_its_mounts_are_made_and_forgotten_at_its_end(monkeypatch):
    def names_with(source, now_s):
        monkeypatch.setattr(mounts, "_read", lambda pid: f"1 0 8:1 /{source} /at rw")
        monkeypatch.setattr(mounts.time, "clock_gettime", lambda clock: now_s)
        return [names for (pid, _), names in processes.scan().items() if int(pid) == child.pid]

    processes = mounts._Processes()
    # The open folder keeps its inode when memory is short.
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, os.scandir(f"/proc/{child.pid}"):
        assert names_with("a", 0) == [{"a"}]
        assert names_with("b", float("inf")) == [{"b"}]
        assert names_with("c", float("inf")) == [{"b"}]
    assert names_with("d", float("inf")) == []
