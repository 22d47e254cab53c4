"""Clients of the v2 API: Debian's etcdctl and etcd-pyctl print the same; python-etcd works."""

import json
import os
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_ctl.v2 import users as users_v2
from tests.ctl import run_ctl
from tests.limits import CTL_V2_FLAGS, expiring
from tests.servers import EtcdPy, Server, etcdctl_path, start_server
from tests.waiting import WAIT_S

SESSION = """
set site www.example.com
get site
get /site
get nope
-o extended get site
-o json set site x
-o extended set site x
set --ttl 100 site y
set --swap-with-value x site y
set --swap-with-value y site z
set --swap-with-index 1 site z
mk site z
mk a/b/c z
mk --in-order q z
-o json mk n 1
mkdir d
mkdir d
mkdir --ttl 50 d2
setdir d3
setdir d
ls --sort
ls --sort -p
ls --sort --recursive
ls -r -p --sort /a
ls nope
ls site
-o extended ls --sort
-o json ls --sort
get d
rm d
rm --dir d
rm -r a
rm site
rm nope
-o json rm n
-o extended rm q
set z 1
rm --with-value 2 z
rm --with-index 2 z
rm --with-value 1 z
rmdir d3
rmdir nope
mkdir e
set e/f 1
rmdir e
update e/f 2
update nope 2
-o json update --ttl 500 e/f 3
updatedir --ttl 900 e
updatedir nope
set neg -- -1
watch --after-index 4 site
watch --after-index 4 --recursive /
-o json watch --after-index 4 site
"""

MEMBERS = """
cluster-health
member list
member list more
member remove m1
member remove 1
member update 1 http://127.0.0.1:7
member add m2
member add m2 http://127.0.0.1:7
"""
USERS = """
user list
auth enable
user add root:secret
user add ann:secret
role add reader
role add reader
role grant reader --path /a/* --read
role grant reader --path /a/* --read
role grant reader --path /b --rw
role revoke reader --path /b --read
role grant reader --path b --read
role grant reader --path /b
role grant reader --read
role grant nope --path /b --read
role get reader
role get nope
role list
user grant ann --roles reader
user grant ann
user get ann
user list
auth enable
user list
-u root:secret role remove guest
set a/b 1
-u root:secret set a/b 1
-u ann:secret get a/b
-u root:secret user revoke ann --roles reader
-u ann:secret get a/b
-u root:secret user remove ann
-u root:secret user remove root
-u root:secret auth disable
user get ann
"""
SNAPSHOT = {
    "Root": {
        "Path": "/",
        "Children": {
            "a": {"Value": "1", "ExpireTime": "0001-01-01T00:00:00Z"},
            "_hidden": {"Children": {"b": {"Value": "2"}}},
            "d": {"Children": {"c": {"Value": "3", "ExpireTime": "2000-01-01T00:00:00.5Z"}}},
        },
    }
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_server("etcd-py", tmp_path_factory.mktemp("v2")) as started:
        yield started


def without_times(text: str) -> str:
    return re.sub(r'"expiration":"[^"]*"|"ttl":\d+|TTL: \d+', "TIME", text)


def test_the_output_is_that_of_etcdctl(server: Server, tmp_path: Path) -> None:
    program = etcdctl_path()
    if program is None:
        pytest.skip("etcdctl is not installed")
    environment = {**os.environ, "ETCDCTL_API": "2", "ETCDCTL_ENDPOINTS": server.url}
    with start_server("etcd-py", tmp_path) as other:
        for line in SESSION.split("\n")[1:-1]:
            theirs = subprocess.run(
                [program, *CTL_V2_FLAGS, *line.split()],
                env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False,
            )  # fmt: skip
            ours = run_ctl(other.url, *line.split(), ETCDCTL_API="2")
            expected = (theirs.returncode, theirs.stdout, theirs.stderr)
            assert [*map(str, ours)] == [*map(str, expected)] or [
                without_times(str(part)) for part in ours
            ] == [without_times(str(part)) for part in expected], line


def without_names(text: str, server: Server) -> list[str]:
    """The parts without IDs and ports, which differ between two servers, as does the order of members."""
    text = text.replace(str(server.client_port), "CLIENT").replace(str(server.peer_port), "PEER")
    return sorted(re.split(r'[,"]', re.sub(r"\b[0-9a-f]{13,16}\b", "ID", text)))


def test_the_commands_on_members_are_those_of_etcdctl(tmp_path: Path) -> None:
    """The last one leaves a cluster without a quorum."""
    program = etcdctl_path()
    if program is None:
        pytest.skip("etcdctl is not installed")
    for folder in ("one", "two"):
        (tmp_path / folder).mkdir()
    with start_server("etcd-py", tmp_path / "one") as one, start_server("etcd-py", tmp_path / "two") as two:
        for line in MEMBERS.split("\n")[1:-1]:
            theirs = subprocess.run(
                [program, *CTL_V2_FLAGS, *line.split()],
                env={**os.environ, "ETCDCTL_API": "2", "ETCDCTL_ENDPOINTS": one.url},
                capture_output=True, text=True, timeout=WAIT_S, check=False,
            )  # fmt: skip
            ours = run_ctl(two.url, *line.split(), ETCDCTL_API="2")
            assert without_names(ours.stdout, two) == without_names(theirs.stdout, one), line
            assert (ours.returncode == 0) == (theirs.returncode == 0), line
            assert bool(ours.stderr) == bool(theirs.stderr), line
        assert "member add" in line and 'ETCD_NAME="m2"' in ours.stdout


def test_the_commands_on_users_are_those_of_etcdctl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program, flags = etcdctl_path(), ["--bcrypt-cost=4"]
    if program is None:
        pytest.skip("etcdctl is not installed")
    with EtcdPy(tmp_path, name="one", flags=flags) as one, EtcdPy(tmp_path, name="two", flags=flags) as two:
        for line in USERS.split("\n")[1:-1]:
            theirs = subprocess.run(
                [program, *CTL_V2_FLAGS, *line.split()],
                env={**os.environ, "ETCDCTL_API": "2", "ETCDCTL_ENDPOINTS": one.url},
                capture_output=True, text=True, timeout=WAIT_S, check=False,
            )  # fmt: skip
            ours = run_ctl(two.url, *line.split(), ETCDCTL_API="2")
            assert ours == (theirs.returncode, theirs.stdout, theirs.stderr), line
        monkeypatch.setattr(users_v2, "ask_password", lambda name: "new")
        for line in ("user passwd root", "auth enable", "-u root:new user list"):
            assert run_ctl(two.url, *line.split(), ETCDCTL_API="2").returncode == 0


def test_health_without_a_variable(server: Server) -> None:
    told = run_ctl(server.url, "cluster-health")
    assert told.returncode == 0
    assert re.fullmatch(
        r"member \w+ is healthy: got healthy result from .*\ncluster is healthy\n", told.stdout
    )
    away = run_ctl("http://127.0.0.1:1", "cluster-health", f"--command-timeout={expiring(0.3)}s")
    assert away.returncode == 4
    assert away.stdout == "cluster may be unhealthy: failed to list members\n"


def test_import(server: Server, tmp_path: Path) -> None:
    path = tmp_path / "store.json"
    path.write_text(json.dumps(SNAPSHOT))
    told = run_ctl(server.url, "import", "--snap", str(path), "--hidden", "/_hidden", ETCDCTL_API="2")
    # The lines of the versions of etcdctl that have the command; 3.4 does not.
    assert told.stdout == f"starting to import snapshot {path} with 10 clients\nfinished importing 3 keys\n"
    assert run_ctl(server.url, "get", "_hidden/b", ETCDCTL_API="2").stdout == "2\n"
    shown = json.loads(run_ctl(server.url, "-o", "json", "get", "d/c", ETCDCTL_API="2").stdout)
    assert 200 < shown["node"]["ttl"] <= 300
    path.write_text("[]")
    refused = run_ctl(server.url, "import", "--snap", str(path), ETCDCTL_API="2")
    assert "expected the store of etcd 0.4 as JSON" in refused.stderr


@pytest.mark.parametrize(
    "program", [[sys.executable, "-c", "from etcd_ctl import main; main()"], ["etcdctl"]]
)
def test_each_change_runs_a_command(server: Server, program: list[str]) -> None:
    """`exec-watch` as a process, which the test ends."""
    if shutil.which(program[0]) is None:
        pytest.skip("etcdctl is not installed")
    first = json.loads(run_ctl(server.url, "-o", "json", "set", "watched", "1", ETCDCTL_API="2").stdout)
    after = str(first["node"]["modifiedIndex"] - 1)
    script = 'echo "$ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"; sleep 0'
    environment = {**os.environ, "ETCDCTL_API": "2", "ETCDCTL_ENDPOINTS": server.url}
    command = ["--", "sh", "-c", script]
    # Debian's etcdctl takes the last argument as the key, also with a real etcd.
    words = [*command, "watched"] if program == ["etcdctl"] else ["watched", *command]
    with subprocess.Popen(
        [*program, *CTL_V2_FLAGS, "exec-watch", "--after-index", after, *words],
        env=environment, stdout=subprocess.PIPE, text=True,
    ) as process:  # fmt: skip
        emergency = threading.Timer(WAIT_S, process.kill)
        emergency.start()
        assert process.stdout is not None
        assert process.stdout.readline() == "set /watched 1\n"
        run_ctl(server.url, "set", "watched", "2", ETCDCTL_API="2")
        assert process.stdout.readline() == "set /watched 2\n"
        emergency.cancel()
        process.kill()


def test_the_founding_commands_without_a_variable(server: Server) -> None:
    assert run_ctl(server.url, "set", "site", "www.example.com").stdout == "www.example.com\n"
    assert run_ctl(server.url, "get", "site").stdout == "site\nwww.example.com\n"


def test_no_server_and_no_v2_api(tmp_path: Path) -> None:
    refused = run_ctl("http://127.0.0.1:1", f"--timeout={expiring(0.3)}s", "get", "site", ETCDCTL_API="2")
    assert refused.returncode == 2
    assert "cluster is unavailable or misconfigured; cannot connect: Connection refused" in refused.stderr
    with start_server("etcd-py", tmp_path, flags=["--enable-v2=false"]) as closed:
        told = run_ctl(closed.url, "get", "site", ETCDCTL_API="2")
    assert "got status 404; a real etcd needs --enable-v2" in told.stderr


def test_bodies_beyond_the_limit(server: Server) -> None:
    told = run_ctl(server.url, "set", "large", "x" * 1_600_000, ETCDCTL_API="2")
    assert told.returncode == 4
    assert "300: Raft Internal Error (etcdserver: request is too large)" in told.stderr


def test_python_etcd(server: Server) -> None:
    """The most common Python client of the v2 API."""
    etcd = pytest.importorskip("etcd")
    client = etcd.Client(host="127.0.0.1", port=server.client_port)
    client.write("/py/a", 1, ttl=100)
    assert client.read("/py/a").value == "1"
    assert client.write("/py", 2, append=True).key.startswith("/py/0000")
    assert [child.key for child in client.read("/py", recursive=True, sorted=True).children][1] == "/py/a"
    with pytest.raises(etcd.EtcdCompareFailed):
        client.write("/py/a", 3, prevValue=9)
    with pytest.raises(etcd.EtcdKeyNotFound):
        client.read("/py/none")
    index = client.write("/py/a", 4).modifiedIndex
    assert client.watch("/py/a", index=index).value == "4"
    client.delete("/py", recursive=True, dir=True)
