"""Several real etcd-py processes as one cluster, started with the flags of etcd's documentation.

Each member has its own folder and ports, and is started and killed by its process ID.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import grpc

from etcd_server.api.proto import rpc_pb2
from tests.integration.secure_support import protect
from tests.limits import expiring
from tests.live import STATUS, Calls, LiveServer
from tests.waiting import wait_until

TOKEN = "etcd-cluster-1"


class LiveMember(LiveServer):
    """One member of a `LiveCluster`."""

    login: rpc_pb2.AuthenticateRequest | None = None
    """For `status`, while authentication is enabled."""

    def status(self, timeout_s: float = expiring(2.0)) -> rpc_pb2.StatusResponse | None:
        """The member's Status response; None if it does not answer."""
        if not self.running:
            return None
        with self.calls() as calls:
            try:
                if self.login is not None:
                    token = calls.call("/etcdserverpb.Auth/Authenticate", self.login, timeout_s).token
                    calls.metadata = (("token", token),)
                status = calls.call(STATUS, rpc_pb2.StatusRequest(), timeout_s)
            except grpc.RpcError:
                return None
        assert isinstance(status, rpc_pb2.StatusResponse)
        return status


class LiveCluster:
    """A context manager: members "infra0", "infra1", ..., not started yet; all are ended at its exit."""

    def __init__(
        self,
        folder: Path,
        size: int = 3,
        *,
        flags: Sequence[str] = (),
        environments: Mapping[int, Mapping[str, str]] | None = None,
    ) -> None:
        self.members: list[LiveMember] = []
        for number in range(size):
            member_folder = folder / f"infra{number}"
            member_folder.mkdir()
            environment = (environments or {}).get(number)
            self.members.append(LiveMember(member_folder, flags=flags, environment=environment))
        self.initial_cluster = ",".join(
            f"infra{number}={member.peer_url}" for number, member in enumerate(self.members)
        )
        for number, member in enumerate(self.members):
            member.add_flags(
                *("--name", f"infra{number}"),
                *("--initial-cluster", self.initial_cluster),
                *("--initial-cluster-state", "new"),
                *("--initial-cluster-token", TOKEN),
            )

    def __enter__(self) -> LiveCluster:
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members:
            member.kill()

    @property
    def running(self) -> list[LiveMember]:
        return [member for member in self.members if member.running]

    @property
    def addresses(self) -> str:
        """The client URLs, for `etcdctl --endpoints`."""
        return ",".join(member.address for member in self.members)

    def start(self, *members: LiveMember) -> None:
        """Start these members, or all, at once, and wait until they have a leader and serve."""
        started = members or tuple(self.members)
        for member in started:
            member.launch()
        for member in started:
            wait_until(self._serves(member), f"{member.folder.name} serves\n{member.log_tail()}")
        if not members:
            self.catch_up()

    def protect(self) -> None:
        """Enable authentication, with the users root and app of `secure_support.protect`."""
        protect(self.leader())
        for member in self.members:
            member.login = rpc_pb2.AuthenticateRequest(name="root", password="root's password")

    def catch_up(self) -> None:
        """Wait until all running members have applied what any of them has, such as the others' URLs."""

        def applied_indexes() -> list[int]:
            return [status.raftAppliedIndex if (status := each.status()) else 0 for each in self.running]

        index = max(applied_indexes())
        wait_until(lambda: min(applied_indexes()) >= index, f"all members have applied entry {index}")

    def _serves(self, member: LiveMember) -> Callable[[], bool]:
        def serves() -> bool:
            assert member.process is not None
            assert member.process.poll() is None, member.log_tail()
            status = member.status()
            return status is not None and status.leader != 0

        return serves

    def leader(self, *besides: LiveMember) -> LiveMember:
        """The leader, once all other running members follow it."""

        def find() -> LiveMember | None:
            told = [(member, member.status()) for member in self.running if member not in besides]
            known = [(member, status) for member, status in told if status is not None]
            if len(known) < len(told) or len({status.leader for _, status in known}) != 1:
                return None
            for member, status in known:
                if status.header.member_id == status.leader:
                    return member
            return None

        found = wait_until(find, "a leader")
        assert isinstance(found, LiveMember)
        return found

    def followers(self) -> list[LiveMember]:
        leader = self.leader()
        return [member for member in self.running if member is not leader]


class Writer:
    """Puts the keys "<name>/<n>" one after another at one of several members, and continues after failures.

    answered: the numbers of the acknowledged puts.
    """

    def __init__(self, name: str, members: Sequence[LiveMember]) -> None:
        self.name = name
        self.answered: list[int] = []
        self.failures: list[str] = []
        self.is_over = False
        self._calls = [Calls(member.address) for member in members]

    def run(self) -> None:
        """Write until `is_over`; after a failed put, continue with the next number at the next member."""
        number = at = 0
        while not self.is_over:
            try:
                self._calls[at].put(b"%s/%d" % (self.name.encode(), number), b"v", timeout_s=expiring(5.0))
            except grpc.RpcError as error:
                self.failures.append(str(error.details()))
                at = (at + 1) % len(self._calls)
            else:
                self.answered.append(number)
            number += 1
        for calls in self._calls:
            calls.channel.close()
