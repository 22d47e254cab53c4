"""Writes the fixture of a release with that release's programs: `python -m tests.stored.write BIN NAME`.

Run it as root. BIN is the folder `.venv/bin` of its checkout. Encrypted data need `scripts/setup.sh test`
there. What the release itself reads from the data afterwards is recorded as the expected content.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection
from pathlib import Path
from typing import Any

from tests.servers import Server
from tests.stored import content, holds, probes, proposals, sealed_files, unfinished
from tests.stored.agent import Agent
from tests.stored.content import PASSWORDS, Api, encoded
from tests.stored.invitations import Site
from tests.stored.packing import EXPECTED, pack
from tests.stored.stops import Stops
from tests.stored.waves import HOSTS, Group
from tests.waiting import WAIT_S, wait_until

CENTURY_S = 100 * 365 * 86400
LEASE = 0x1234


def write_keys(api: Api) -> None:
    for number in range(4):
        api.call("kv/put", key=b"/app/a", value=b"%d" % number)
    api.call("kv/put", key=b"/app/deleted", value=b"before")
    api.call("kv/compaction", revision=4, physical=True)
    api.call("kv/put", key=b"\x00\xff", value=bytes(range(256)))
    api.call("kv/put", key="/größe".encode(), value=b"")
    api.call("kv/put", key=b"/long", value=b"several pages " * 700)
    api.call("kv/deleterange", key=b"/app/deleted")
    puts = [{"request_put": {"key": encoded(key), "value": encoded(b"txn")}} for key in (b"/app/a", b"/b")]
    api.call("kv/txn", success=puts)
    for lease in (LEASE, LEASE + 1, LEASE + 2):
        api.call("lease/grant", ID=lease, TTL=CENTURY_S + lease)
    api.call("kv/put", key=b"/leased", value=b"stays", lease=LEASE)
    api.call("kv/put", key=b"/revoked", value=b"goes", lease=LEASE + 1)
    api.call("lease/revoke", ID=LEASE + 1)


def write_users(api: Api) -> None:
    for name, password in PASSWORDS.items():
        api.call("auth/role/add", name=name)
        api.call("auth/user/add", name=name, password=password)
        api.call("auth/user/grant", user=name, role=name)
    api.call("auth/user/add", name="certified", options={"no_password": True})
    permission = {"permType": "READ", "key": encoded(b"/app/"), "range_end": encoded(b"/app0")}
    api.call("auth/role/grant", name="reader", perm=permission)
    api.call("auth/enable")
    api.log_in("root")


def write_v2(api: Api) -> None:
    for path, value in (("dir/a", "1"), ("dir/a", "größe"), ("dir/gone", "2"), ("_hidden", "3")):
        api.v2("PUT", f"keys/{path}", data={"value": value})
    api.v2("DELETE", "keys/dir/gone")
    api.v2("PUT", "keys/expiring", data={"dir": "true", "ttl": CENTURY_S})
    api.v2("POST", "keys/queue", data={"value": "first"})
    api.v2("PUT", "auth/roles/reader", json={"role": "reader", "permissions": {"kv": {"read": ["/dir/*"]}}})
    for name, password in PASSWORDS.items():
        api.v2("PUT", f"auth/users/{name}", json={"user": name, "password": password, "roles": [name]})
    api.v2("PUT", "auth/enable")


def kill_and_stop(server: Server, api: Api, folder: Path, features: Collection[str]) -> dict[str, Any]:
    """Leave the running member's directory as `killed` and `stopped` in `folder`; returns their content."""
    api.call("kv/put", key=b"/last", value=folder.name.encode())
    server.kill()
    shutil.copytree(server.data_dir, folder / "killed")
    with server:
        found = content.read(server.url, features)
    server.data_dir.rename(folder / "stopped")
    return found


def write_plain(programs: Path, folder: Path, features: Collection[str]) -> dict[str, Any]:
    server = Server([str(programs / "etcd-py")], folder)
    if "users" in features:
        server.add_flags("--bcrypt-cost", "4")
    if "archive" in features:
        (folder / "archive").mkdir()
        server.add_flags("--archive-dir", str(folder / "archive"))
    with server:
        api = Api(server.url)
        if "archive" in features:
            wait_until(lambda: list(folder.glob("archive/base-*.db")), "a base copy")
        write_keys(api)
        if "v2" in features:
            write_v2(api)
        if "users" in features:
            write_users(api)
        return kill_and_stop(server, api, folder / "plain", features)


def write_encrypted(programs: Path, folder: Path, features: Collection[str]) -> dict[str, Any]:
    key, environment = folder / "data.key", {"PYTHONPATH": str(programs.parent / "encryption")}
    key.touch(0o600)
    key.write_text("0123456789abcdef" * 4)
    server = Server([str(programs / "etcd-py")], folder, flags=["--data-key-file", str(key)])
    server.add_environment(environment)
    shutil.copytree(folder / "plain/stopped", server.data_dir)
    rekey = [programs / "etcd-py", "rekey", server.data_dir, "--new-data-key-file", key]
    subprocess.run(rekey, env=environment, check=True, timeout=WAIT_S)
    if has_archive := has_command(programs / "etcd-pyutl", "backup", "rekey"):
        archive, archive_key = folder / "encrypted-archive", folder / "archive.key"
        archive.mkdir()
        archive_key.touch(0o600)
        archive_key.write_text("fedcba9876543210" * 4)
        server.add_flags("--archive-dir", str(archive), "--archive-key-file", str(archive_key))
    with server:
        if has_archive:  # The last key is then only in a segment.
            wait_until(lambda: list(archive.glob("base-*.db")), "a base copy")
        api = Api(server.url)
        api.log_in("root")
        return kill_and_stop(server, api, folder / "encrypted", features)


def write_agent(programs: Path, folder: Path) -> dict[str, Any]:
    """Three generations of `app`, then a value that is rolled back and halts the group, then a kill."""
    with Server([str(programs / "etcd-py")], folder, name="fleet") as server:
        api, agent = Api(server.url), Agent(programs, folder / "agent", server.url)
        agent.add_resources()
        api.call("kv/put", key=b"/steady/value", value=b"same")
        for value in (b"one", b"two", b"three"):
            api.call("kv/put", key=b"/app/value", value=value)
            agent.run("once")
        api.call("kv/put", key=b"/app/value", value=b"bad")

        def keys() -> dict[bytes, dict[str, str]]:
            found = api.call("kv/range", key=b"\0", range_end=b"\0")["kvs"]
            return {content.decoded(each["key"]): each for each in found}

        def is_settled() -> bool:
            values = {key: content.decoded(each["value"]) for key, each in keys().items()}
            return (
                {b"/_agents/rollout/web/halt", b"/services/web/web-1"} <= values.keys()
                and b"ROLLED_BACK" in values.get(b"/_agents/status/web-1/app", b"")
                and b"APPLIED" in values.get(b"/_agents/status/web-1/steady", b"")
                and b"/_agents/rollout/web/slot/0" not in values
            )

        with subprocess.Popen([*agent.command, "run"], cwd=agent.folder, env=agent.environment) as process:
            try:
                wait_until(is_settled, "the reports of the rollback")
            finally:
                process.kill()
        # The agent's leases would expire during a test.
        api.call("lease/grant", ID=LEASE, TTL=CENTURY_S)
        for each in keys().values():
            if "lease" in each:
                api.call("kv/put", key=each["key"], value=each["value"], lease=LEASE)
        return agent.views()


def write_waves(programs: Path, folder: Path) -> list[str]:
    """A completed rollout of "good", and one of "new" that is paused after its first wave.

    Returns the hosts that have "new".
    """
    with Server([str(programs / "etcd-py")], folder, name="waves") as server:
        api, group = Api(server.url), Group(programs, folder / "agent/waves", server.url)
        api.call("kv/put", key=b"/app/value", value=b"good")
        with group.running(*HOSTS):
            group.promote_until("good", len(HOSTS))
            api.call("kv/put", key=b"/app/value", value=b"new")
            wait_until(lambda: "PAUSED" in group.rollout("status"), "the pause")
        return sorted(group.hosts_with("new"))


def write_pending(programs: Path, folder: Path) -> dict[str, Any]:
    """What waits for a person: held contents, and proposals."""
    with Server([str(programs / "etcd-py")], folder, name="pending") as server:
        agent = holds.agent_of(programs, folder, server.url)
        holds.write(agent, Api(server.url))
        proposals.write(programs, server.url)
        return {"holds": holds.read(agent), "proposals": proposals.read(programs, server.url)}


def write_changes(programs: Path, folder: Path) -> dict[str, Any]:
    """A completed rollout, and a paused one that carries two changes with notes; returns their records."""
    with Server([str(programs / "etcd-py")], folder, name="changes") as server:
        group = Group(programs, folder / "agent/changes", server.url)
        Api(server.url).call("kv/put", key=b"/app/value", value=b"good")
        with group.running(*HOSTS):
            group.promote_until("good", len(HOSTS))
            for value in ("first", "second"):
                put = ("put", "/app/value", value, "-m", f"the {value} note")
                proposals.ctl(programs, server.url, *put).check_returncode()
                wait_until(lambda: group.hosts_with(value) and "PAUSED" in group.rollout("status"), value)  # noqa: B023
        return group.records()


def write_policy(programs: Path, folder: Path) -> dict[str, Any]:
    """A rollout that a policy has paused after two hosts, where agent.toml says one; returns the records."""
    with Server([str(programs / "etcd-py")], folder, name="policy") as server:
        api, group = Api(server.url), Group(programs, folder / "agent/policy", server.url)
        api.call("kv/put", key=b"/app/value", value=b"good")
        with group.running(*HOSTS):
            group.promote_until("good", len(HOSTS))
            words = "group set web --canary a --waves 2:pause,100% --bake 200ms --reload-bake 100ms"
            words += " --max-concurrent 50% --max-failures 1 --on-failure undo -m careful"
            proposals.ctl(programs, server.url, *words.split()).check_returncode()
            api.call("kv/put", key=b"/app/value", value=b"new")
            group.await_pause("new", 2)
        return group.records() | {"policy": group.policy()}


def write_probes(programs: Path, folder: Path) -> None:
    with Server([str(programs / "etcd-py")], folder, name="probes") as server:
        probes.write(probes.agent_of(programs, folder, server.url), Api(server.url))


def write_stops(programs: Path, folder: Path) -> None:
    with Server([str(programs / "etcd-py")], folder, name="stops") as server:
        stops = Stops(programs, folder, server.url)
        stops.write()
        assert not stops.stopped_values_in_use()


def write_sealed_files(programs: Path, folder: Path) -> None:
    with Server([str(programs / "etcd-py")], folder, name="sealed") as server:
        sealed_files.write(programs, sealed_files.agent_of(programs, folder, server.url), server.url)


def write_unfinished(programs: Path, folder: Path) -> dict[str, Any]:
    """Probations, pending reloads and retries; returns how the release goes on with a copy of them."""
    with Server([str(programs / "etcd-py")], folder, name="unfinished") as server:
        unfinished.write(unfinished.agent_of(programs, folder, server.url), Api(server.url))
        with tempfile.TemporaryDirectory() as copy:
            shutil.copytree(folder / "agent/unfinished", Path(copy, "agent/unfinished"))
            return unfinished.resume(unfinished.agent_of(programs, Path(copy), server.url))


def write_invitations(programs: Path, folder: Path) -> None:
    server = Server([str(programs / "etcd-py")], folder, name="invited")
    site = Site(programs, folder, server)
    site.issue_certificates()
    with server:
        site.write()


def has_command(program: Path, *words: str) -> bool:
    asked = [program, *words, "--help"]
    return subprocess.run(asked, capture_output=True, timeout=WAIT_S, check=False).returncode == 0


def main(programs: Path, name: str) -> None:
    # The first release has none of them, and no etcd-pyutl.
    features = ["users", "v2", "archive", "encryption"] if (programs / "etcd-pyutl").exists() else []
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        expected = {"features": features, "plain": write_plain(programs, folder, features)}
        if "encryption" in features:
            expected["encrypted"] = write_encrypted(programs, folder, features)
        expected["agent"] = write_agent(programs, folder)
        if has_command(programs / "etcd-py-agent", "rollout", "promote"):
            expected["exposed"] = write_waves(programs, folder)
        if has_command(programs / "etcd-pyctl", "proposal", "list"):
            expected |= write_pending(programs, folder)
        if has_command(programs / "etcd-pyctl", "invite", "operator"):
            write_invitations(programs, folder)
            expected["changes"] = write_changes(programs, folder)
            expected["unfinished"] = write_unfinished(programs, folder)
        if has_command(programs / "etcd-pyctl", "group", "set"):
            expected["policy"] = write_policy(programs, folder)
            write_probes(programs, folder)
        if has_command(programs / "etcd-pyctl", "upgrade"):
            write_stops(programs, folder)
        if has_command(programs / "etcd-py-agent", "secret", "add"):
            write_sealed_files(programs, folder)
        (folder / EXPECTED).write_text(json.dumps(expected, indent=1))
        print(pack(folder, name))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python -m tests.stored.write BIN NAME")
    main(Path(sys.argv[1]).absolute(), sys.argv[2])
