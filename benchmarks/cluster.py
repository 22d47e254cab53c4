"""Three members of one program, started together on this machine with default timeouts.

A `Trio` is measured like one server: CPU time and memory are the sums of all members, and `address` is that
of the leader, or of a follower (`through_follower`).
"""

import contextlib
import json
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from benchmarks.delay import delayed
from benchmarks.servers import POLL_S, BenchError, Binary, Memory, Place, Server, places

NAMES = ("m0", "m1", "m2")
LEADER_LIMIT_S = 60.0


class Trio:
    """Three running members."""

    def __init__(self, binary: Binary, folder: Path, members: Sequence[Place]) -> None:
        self.binary = binary
        self.members = [
            Server(binary, folder / place.name, members, number) for number, place in enumerate(members)
        ]
        self.leader = self.members[0]
        self.through_follower = False

    def start(self) -> None:
        """Start all members. Raises BenchError if one does not serve, or if there is no leader."""
        for member in self.members:
            member.launch()
        for member in self.members:
            member.wait()
        self.find_leader()

    def stop(self) -> None:
        """Stop all members."""
        for member in self.members:
            member.stop()

    def find_leader(self) -> None:
        """Wait until a member reports that it is the leader. Raises BenchError."""
        deadline_s = time.monotonic() + LEADER_LIMIT_S
        while time.monotonic() < deadline_s:
            for member in self.members:
                if _leads(member.url):
                    self.leader = member
                    return
            time.sleep(POLL_S)
        raise BenchError(f"{self.binary.name}: no member leads")

    @property
    def followers(self) -> list[Server]:
        return [member for member in self.members if member is not self.leader]

    @property
    def address(self) -> str:
        """The target of the load."""
        return (self.followers[0] if self.through_follower else self.leader).address

    def cpu_s(self) -> float:
        """The CPU seconds of all members."""
        return sum(member.cpu_s() for member in self.members)

    def memory(self) -> Memory:
        """The current memory of all members."""
        parts = [member.memory() for member in self.members]
        return Memory(
            sum(part.resident for part in parts),
            sum(part.anonymous for part in parts),
            sum(part.file for part in parts),
        )


@contextlib.contextmanager
def running_three(binary: Binary, directory: Path, delay_s: float = 0.0) -> Iterator[Trio]:
    """Three members with empty data directories, which are removed afterwards. delay_s: between any two of
    them, in each direction."""
    with (
        tempfile.TemporaryDirectory(dir=directory, prefix="bench-") as folder,
        contextlib.ExitStack() as relays,
    ):
        members = places(NAMES)
        for number, place in enumerate(members if delay_s else ()):
            port = relays.enter_context(delayed(int(place.peer_url.rpartition(":")[2]), delay_s))
            members[number] = replace(place, relay_url=f"http://127.0.0.1:{port}")
        trio = Trio(binary, Path(folder), members)
        try:
            trio.start()
            yield trio
        finally:
            trio.stop()


def _leads(url: str) -> bool:
    request = urllib.request.Request(f"{url}/v3/maintenance/status", b"{}")
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            told = json.load(response)
    except (urllib.error.URLError, OSError):
        return False
    return bool(told.get("leader") == told["header"]["member_id"])
