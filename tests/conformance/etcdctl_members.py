"""Three members of one kind, and a session of etcdctl with them, recorded in a comparable form.

IDs, addresses, versions, sizes, terms, indexes and times are replaced by names. Lines are sorted, because
etcdctl prints the members in the order of their IDs.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import requests

from tests.conformance.target import Exchange
from tests.etcd_programs import programs
from tests.limits import etcdctl_command
from tests.servers import EtcdPy, RealEtcd, Server, free_ports
from tests.waiting import WAIT_S, wait_until

TOKEN = "conformance"
FIRST_MEMBERS = ("m1", "m2", "m3")
# etcd accepts a change of the membership when all members have been connected for this long.
HEALTH_S = 5.5
PROGRAMS = programs("etcdctl")
_MEASURED = (
    (re.compile(r"took = [\d.]+\w*s"), "took = *"),
    (re.compile(r'"took":"[^"]+"'), '"took":"*"'),
    (re.compile(r"\d+(?:\.\d+)? [kM]B"), "<size>"),
    (re.compile(r"\b3\.\d+\.\d+\b"), "<version>"),
    (re.compile(r'"(raft_term|raftIndex|raftTerm|raftAppliedIndex|dbSize|dbSizeInUse)":\d+'), r'"\1":*'),
    (re.compile(r'"(RaftTerm|RaftIndex|RaftAppliedIndex|DBSize|DBSizeInUse)" : \d+'), r'"\1" : *'),
    (re.compile(r"-{3,}"), "---"),
    (re.compile(r" +"), " "),
)
_LOG_LINE = re.compile(r'^\{"level":.*\n?', re.MULTILINE)


class Members:
    """A cluster of three of one kind: "3.4", "3.5" or "etcd-py". A context manager."""

    def __init__(self, kind: str, folder: Path) -> None:
        self.servers: list[Server] = []
        for name in FIRST_MEMBERS:
            made = EtcdPy(folder, name=name) if kind == "etcd-py" else RealEtcd(kind, folder, name=name)
            self.servers.append(made)
        everyone = ",".join(f"{server.name}={server.peer_url}" for server in self.servers)
        for server in self.servers:
            server.add_flags("--initial-cluster", everyone, "--initial-cluster-token", TOKEN)
            # A loaded machine must not cause an election: the session knows the leader.
            server.add_flags("--heartbeat-interval=500", "--election-timeout=5000")
        self.stranger = f"http://127.0.0.1:{free_ports(1)[0]}"
        """An address without a listener."""

    def __enter__(self) -> Members:
        with ThreadPoolExecutor(len(self.servers)) as pool:
            list(pool.map(lambda server: server.start(), self.servers))
        return self

    def __exit__(self, *_: object) -> None:
        with ThreadPoolExecutor(len(self.servers)) as pool:
            list(pool.map(lambda server: server.stop(), self.servers))


class Session:
    """etcdctl of one version with the members; `transcript` is the comparable record."""

    def __init__(self, version: str, members: Members) -> None:
        self._program = PROGRAMS[version]
        self.members = members
        self.transcript: list[Exchange] = []
        self._names: dict[str, str] = {}
        for number, server in enumerate(members.servers, 1):
            for address, what in ((server.address, "client"), (server.peer_url[7:], "peer")):
                self._names[address] = f"<{what} {number}>"
        self._names[members.stranger[7:]] = "<peer of a stranger>"
        self.ids: dict[str, str] = {}
        """Member name -> ID in hexadecimal."""
        wait_until(
            lambda: self.learn_ids() or self.ids.keys() == set(FIRST_MEMBERS), "the names of the members"
        )

    def run(self, *words: str, at: int | str = 0) -> str:
        """Run a command at the member with this number (from 0), or at the endpoints given."""
        self.settle()
        endpoints = self.members.servers[at].address if isinstance(at, int) else at
        done = subprocess.run(
            [*etcdctl_command(self._program), "--endpoints", endpoints, *words],
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            env=os.environ | {"ETCDCTL_API": "3"},
            check=False,
        )
        output = self._ordered(done.stdout) + _LOG_LINE.sub("", done.stderr)
        told = self._plain(" ".join(["etcdctl", "--endpoints", endpoints, *words]))
        lines = sorted(line.rstrip() for line in self._plain(output).splitlines() if line.strip())
        self.transcript.append(Exchange(told, "\n".join([f"exit {done.returncode}", *lines])))
        return done.stdout

    def learn_ids(self) -> None:
        """Assign names to the IDs of new members. An added member that has not been started has no name."""
        answer = requests.post(
            f"{self.members.servers[0].url}/v3/cluster/member/list", json={}, timeout=WAIT_S
        ).json()
        self._named(answer["header"]["cluster_id"], "cluster")
        for member in answer["members"]:
            name = member.get("name") or ("stranger" if self.ids.keys() >= set(FIRST_MEMBERS) else "")
            if name and name not in self.ids:
                self.ids[name] = self._named(member["ID"], name)

    def _named(self, decimal: str, name: str) -> str:
        digits = f"{int(decimal):x}"
        for written in (decimal, digits.zfill(16), digits):
            self._names[written] = f"<{name}>"
        return digits

    def leader(self) -> int:
        """The number of the leader, once all members agree on it."""

        def agreed() -> list[dict]:
            told = [self._status(server.url) for server in self.members.servers]
            leaders = {one.get("leader") for one in told}
            return told if len(leaders) == 1 and None not in leaders else []

        told = wait_until(agreed, "a leader that all know")
        return [one["header"]["member_id"] for one in told].index(told[0]["leader"])

    def settle(self) -> None:
        """Let each member apply all changes: a member answers when it has applied a change itself, the others
        apply it later."""
        for server in self.members.servers:
            server.settle()

    @staticmethod
    def _status(url: str) -> dict[str, Any]:
        answer = requests.post(f"{url}/v3/maintenance/status", json={}, timeout=WAIT_S)
        return dict(json.loads(answer.text))

    def name(self, text: str, name: str) -> None:
        """Replace `text` by <name> in the transcript."""
        self._names[text] = f"<{name}>"

    def _ordered(self, output: str) -> str:
        """Sort the lists in the JSON, because their order depends on IDs."""
        if not output.startswith(("{", "[")):
            return output
        return json.dumps(self._renamed(json.loads(output)), separators=(",", ":"), sort_keys=True) + "\n"

    def _renamed(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {name: self._renamed(one) for name, one in value.items()}
        if isinstance(value, list):
            return sorted((self._renamed(one) for one in value), key=json.dumps)
        if isinstance(value, str) or str(value) in self._names:
            return self._plain(str(value))
        return value

    def _plain(self, text: str) -> str:
        for written in sorted(self._names, key=len, reverse=True):
            text = text.replace(written, self._names[written])
        for pattern, replacement in _MEASURED:
            text = pattern.sub(replacement, text)
        return text
