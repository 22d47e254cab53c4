"""etcd-pyctl prints what etcdctl prints, with the same exit status: both are run against the same server.

The model is etcdctl 3.7. The installed ones are older; `cases_ctl.py` says which commands have the same
output there. The folder in ETCD_PROGRAMS can have one of version 3.7, which is then compared as well.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator

import pytest
import requests

from tests import etcd_programs
from tests.conformance.cases_ctl import PREPARED, READS, WRITES, Case
from tests.ctl import Done, run_ctl
from tests.servers import Server, start_server

LIMIT_S = 60.0
# etcdctl, and the server that both programs ask.
PAIRS = [(path, version) for version, path in etcd_programs.programs("etcdctl").items()]
PAIRS += [(str(each.folder / "etcdctl"), "etcd-py") for each in etcd_programs.releases()[-1:]]
_TIME = re.compile(
    r"(took(?: =|:)?|\"took\":\"|\"Took\" :) ?[\d.]+\w+|remaining\(\d+s\)|\"ttl\":\d+|\"TTL\" : \d+"
)
_CHANGING = re.compile(r'("\w*[rR]evision"|"ID"|"ModRevision"|"PrevVersion"|"version") ?: ?\d+|lease \w{16}')


class Programs:
    """etcdctl and ours, with one server."""

    def __init__(self, etcdctl: str, server: Server) -> None:
        self._etcdctl = etcdctl
        self._server = server
        self.url = server.url
        self._environment = {
            name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")
        }
        self._environment |= {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": server.address}
        self.version = self.theirs(Case("version")).stdout.split()[2]
        for command in PREPARED:
            self.theirs(Case(command))
        granted = self.theirs(Case("lease grant 5000")).stdout
        self.lease = granted.split()[1]
        self.theirs(Case("put leased v --lease {lease}"))

    def words(self, command: str) -> list[str]:
        return [word.replace("{lease}", getattr(self, "lease", "")) for word in shlex.split(command)]

    def _settle_before(self, case: Case) -> None:
        if case.command.startswith("member"):
            self._server.settle()

    def theirs(self, case: Case) -> Done:
        self._settle_before(case)
        done = subprocess.run(
            [self._etcdctl, *self.words(case.command)],
            env=self._environment, input=case.stdin.encode(),
            capture_output=True, timeout=LIMIT_S, check=False,
        )  # fmt: skip
        return Done(done.returncode, _text(done.stdout), _text(done.stderr))

    def ours_in_grpc(self, case: Case) -> Done:
        """With a limit of sizes, each request is a call of gRPC."""
        return self.ours(case, ETCDCTL_MAX_RECV_BYTES=str(2**31 - 1))

    def ours(self, case: Case, **variables: str) -> Done:
        self._settle_before(case)
        # A machine that runs many tests can need longer than 5 s to hash a password.
        limit = f"{LIMIT_S}s"
        return run_ctl(
            self._server.address, *self.words(case.command),
            stdin=case.stdin.encode(), ETCDCTL_COMMAND_TIMEOUT=limit, **variables,
        )  # fmt: skip


def _text(content: bytes) -> str:
    return content.decode("utf-8", "backslashreplace")


@pytest.fixture(scope="module", params=PAIRS, ids=lambda pair: f"server-{pair[1]}")
def programs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Programs]:
    etcdctl, kind = request.param
    with start_server(kind, tmp_path_factory.mktemp("server")) as server:
        yield Programs(etcdctl, server)


def is_older(version: str, other: str) -> bool:
    return [int(part) for part in version.split(".")] < [int(part) for part in other.split(".")]


def assert_equal(theirs: Done, ours: Done, *patterns: re.Pattern[str]) -> None:
    if "not supported as output format" in theirs.stderr and ours.returncode == 0:
        return  # a format that only etcd-pyctl has for this command
    for pattern in patterns:
        theirs, ours = (done._replace(stdout=pattern.sub("*", done.stdout)) for done in (theirs, ours))
    assert ours[:2] == theirs[:2]
    told = re.search(r"^Error: ((?:failed to \w+ lease \()?etcdserver: [^)\n]*)", theirs.stderr, re.MULTILINE)
    if told:
        assert ours.stderr.startswith(f"Error: {told[1]}")
    assert ours.stderr.count("\n") <= max(1, theirs.stderr.count("\n"))


@pytest.mark.parametrize("case", READS, ids=lambda case: case.command)
def test_the_output_is_that_of_etcdctl(programs: Programs, case: Case) -> None:
    if is_older(programs.version, case.since):
        pytest.skip(f"etcdctl {programs.version} prints something else")
    theirs = programs.theirs(case)
    for ours in (programs.ours, programs.ours_in_grpc):
        assert_equal(theirs, ours(case), _TIME)


@pytest.mark.parametrize("case", WRITES, ids=lambda case: case.command)
def test_the_output_of_a_change_is_that_of_etcdctl(programs: Programs, case: Case) -> None:
    if is_older(programs.version, case.since):
        pytest.skip(f"etcdctl {programs.version} prints something else")
    done = []
    for run in (programs.theirs, programs.ours, programs.ours_in_grpc):
        if case.prepare:
            programs.theirs(Case(case.prepare))
        done.append(run(case))
    for ours in done[1:]:
        assert_equal(done[0], ours, _CHANGING)


def test_members_and_alarms(programs: Programs) -> None:
    """A learner that is never started is added, changed and removed; an alarm is raised and ended."""
    theirs = _administration(programs, programs.theirs, 9)
    assert _administration(programs, programs.ours, 8) == theirs
    assert _administration(programs, programs.ours_in_grpc, 7) == theirs


def _administration(programs: Programs, run: Callable[[Case], Done], port: int) -> list[tuple[int, str]]:
    """port: of the new member, another one for each run, because the ID of a member is derived from its URLs
    and the second in which it is added, and the ID of a removed member is refused."""
    found = []

    def note(command: str) -> str:
        done = run(Case(command))
        # The IDs, and so the order of the members, are random. Before 3.6 a learner is called a member.
        text = re.sub(r"\b[0-9a-f]{13,16}\b", "ID", done.stdout).replace(" as learner", "")
        text = text.replace(f"127.0.0.1:{port}", "URL")
        found.append((done.returncode, " ".join(sorted(re.split(r"[\s,\"]+", text)))))
        return done.stdout

    said = note(f"member add new --learner --peer-urls http://127.0.0.1:{port}")
    member = said.split()[1]
    note("member list")
    note(f"member update {member} --peer-urls http://127.0.0.1:1{port}")
    note(f"member promote {member}")
    note(f"member remove {member}")
    note(f"member remove {member}")
    alarm = {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "5"}
    requests.post(f"{programs.url}/v3/maintenance/alarm", json=alarm, timeout=LIMIT_S).raise_for_status()
    if not is_older(programs.version, "3.5"):
        for form in ("simple", "json", "fields"):
            note(f"alarm list -w {form}")
        note("endpoint health")
    note("put a 1")
    # etcdctl before 3.7 ends this line with a space, and some builds of 3.7 have two spaces within it.
    found.append((0, " ".join(run(Case("alarm disarm")).stdout.split())))
    return found
