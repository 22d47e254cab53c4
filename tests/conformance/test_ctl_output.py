"""etcd-pyctl prints what etcdctl prints, with the same exit status: both are run against the same server.

The model is etcdctl 3.7. The installed ones are older; `cases_ctl.py` says which commands have the same
output there. The other commands are compared with a record of what etcdctl 3.7.1 prints, without the numbers.
If ETCDCTL37 names that program, it is compared as well, and RECORD_FORMATS=1 writes the record anew.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import requests
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from tests import etcd_programs
from tests.conformance.cases_ctl import PREPARED, READS, WRITES, Case
from tests.ctl import Done, run_ctl
from tests.limits import etcdctl_command
from tests.servers import Server, start_server
from tests.waiting import WAIT_S

RECORD = Path(__file__).parent.parent / "data/etcdctl_outputs.json"
ETCDCTLS = etcd_programs.programs("etcdctl")
# The version of etcdctl, and the server that both programs ask.
PAIRS = [(version, version) for version in ETCDCTLS] + [(version, "etcd-py") for version in ETCDCTLS][-1:]
if etcdctl37 := etcd_programs.etcdctl37():
    ETCDCTLS = ETCDCTLS | {"3.7": etcdctl37}
    PAIRS.append(("3.7", "etcd-py"))
_TIME = re.compile(
    r"(took(?: =|:)?|\"took\":\"|\"Took\" :) ?[\d.]+\w+|remaining\(\d+s\)|\"ttl\":\d+|\"TTL\" : \d+"
)
_CHANGING = re.compile(r'("\w*[rR]evision"|"ID"|"ModRevision"|"PrevVersion"|"version") ?: ?\d+|lease \w{16}')


class Programs:
    """etcdctl and ours, with one server. Without an etcdctl, ours prepares the server."""

    def __init__(self, etcdctl: str | None, server: Server) -> None:
        self._etcdctl = etcdctl
        self._server = server
        self.url = server.url
        self._environment = {
            name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")
        }
        self._environment |= {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": server.address}
        self._prepare = self.theirs if etcdctl else self.ours
        for command in PREPARED:
            self._prepare(Case(command))
        self.lease = self._prepare(Case("lease grant 5000")).stdout.split()[1]
        self._prepare(Case("put leased v --lease {lease}"))

    def prepared(self, run: Callable[[Case], Done], case: Case) -> Done:
        if case.prepare:
            self._prepare(Case(case.prepare))
        return run(case)

    def words(self, command: str) -> list[str]:
        return [word.replace("{lease}", getattr(self, "lease", "")) for word in shlex.split(command)]

    def _settle_before(self, case: Case) -> None:
        if case.command.startswith("member"):
            self._server.settle()

    def theirs(self, case: Case) -> Done:
        self._settle_before(case)
        done = subprocess.run(
            [*etcdctl_command(self._etcdctl), *self.words(case.command)],
            env=self._environment, input=case.stdin.encode(),
            capture_output=True, timeout=WAIT_S, check=False,
        )  # fmt: skip
        return Done(done.returncode, _text(done.stdout), _text(done.stderr))

    def ours_in_grpc(self, case: Case) -> Done:
        """With a limit of sizes, each request is a call of gRPC."""
        return self.ours(case, ETCDCTL_MAX_RECV_BYTES=str(2**31 - 1))

    def ours(self, case: Case, **variables: str) -> Done:
        self._settle_before(case)
        return run_ctl(
            self._server.address, *self.words(case.command), stdin=case.stdin.encode(), **variables
        )


def _text(content: bytes) -> str:
    return content.decode("utf-8", "backslashreplace")


@pytest.fixture(scope="module")
def programs_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., Programs]]:
    """Each server is started once, in whichever order the cases come."""

    @cache
    def started(version: str | None, kind: str) -> Programs:
        server = stack.enter_context(start_server(kind, tmp_path_factory.mktemp("server")))
        return Programs(ETCDCTLS.get(version), server)

    with ExitStack() as stack:
        yield started


@pytest.fixture
def programs(request: pytest.FixtureRequest, programs_of: Callable[..., Programs]) -> Programs:
    return programs_of(*request.param)


def with_each_etcdctl(cases: tuple[Case, ...]) -> pytest.MarkDecorator:
    """Each case with the programs that have the output of 3.7 for it."""
    found = [
        pytest.param(pair, case, id=f"{'-'.join(pair)}-{case.command}")
        for pair in PAIRS
        for case in cases
        if case.since <= pair[0]
    ]
    return pytest.mark.parametrize(("programs", "case"), found, indirect=["programs"])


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


@with_each_etcdctl(READS)
def test_the_output_is_that_of_etcdctl(programs: Programs, case: Case) -> None:
    theirs = programs.theirs(case)
    for ours in (programs.ours, programs.ours_in_grpc):
        assert_equal(theirs, ours(case), _TIME)


@with_each_etcdctl(WRITES)
def test_the_output_of_a_change_is_that_of_etcdctl(programs: Programs, case: Case) -> None:
    theirs = programs.prepared(programs.theirs, case)
    for ours in (programs.ours, programs.ours_in_grpc):
        assert_equal(theirs, programs.prepared(ours, case), _CHANGING)


NEWER = tuple(case for case in (*READS, *WRITES) if case.since > "3.5")
"""The cases that no installed etcdctl can be asked about."""
REFUSED = [4, ""]
"""etcdctl has no such format for this command."""


def facts(case: Case, done: Done) -> list[Any]:
    """The exit status, and the output without the numbers, which differ from one server to the next."""
    if done.stdout and case.command.endswith("-w protobuf"):
        escaped = re.sub(r"\\x([89a-f].)", lambda byte: chr(0xDC00 + int(byte[1], 16)), done.stdout)
        # Some commands print text in this format, too.
        with suppress(DecodeError):
            fields = UnknownFieldSet(Empty.FromString(escaped.encode(errors="surrogateescape")))
            return [done.returncode, " ".join(str(field.field_number) for field in fields)]
    text = re.sub(r"\b[0-9a-f]{12,16}\b|-?\d[\d.]*(?: ?[kMG]?B\b|[nµm]?s\b)?", "N", done.stdout)
    # The width of a column follows its numbers.
    return [done.returncode, re.sub(r"([ ─-])\1+", r"\1", text)]


@pytest.mark.parametrize("programs", [(None, "etcd-py")], indirect=True, ids=["record"])
@pytest.mark.parametrize("case", NEWER, ids=lambda case: case.command)
def test_the_output_is_that_of_the_record(programs: Programs, case: Case) -> None:
    expected = json.loads(RECORD.read_text())[case.command]
    for ours in (programs.ours, programs.ours_in_grpc):
        found = facts(case, programs.prepared(ours, case))
        is_our_own_format = expected == REFUSED and found[0] == 0 and found[1]
        assert is_our_own_format or found == expected


@pytest.mark.skipif("3.7" not in ETCDCTLS, reason="ETCDCTL37 names no etcdctl 3.7")
@pytest.mark.parametrize("programs", [("3.7", "etcd-py")], indirect=True, ids=["3.7"])
def test_the_record_is_that_of_etcdctl(programs: Programs) -> None:
    found = {case.command: facts(case, programs.prepared(programs.theirs, case)) for case in NEWER}
    if os.environ.get("RECORD_FORMATS"):
        lines = (
            f" {json.dumps(command)}: {json.dumps(each, ensure_ascii=False)}"
            for command, each in found.items()
        )
        RECORD.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    assert json.loads(RECORD.read_text()) == found


@pytest.mark.parametrize("programs", PAIRS, indirect=True, ids="-".join)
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
    requests.post(f"{programs.url}/v3/maintenance/alarm", json=alarm, timeout=WAIT_S).raise_for_status()
    if not programs.theirs(Case("version")).stdout.startswith("etcdctl version: 3.4"):
        for form in ("simple", "json", "fields"):
            note(f"alarm list -w {form}")
        note("endpoint health")
    note("put a 1")
    # etcdctl before 3.7 ends this line with a space, and some builds of 3.7 have two spaces within it.
    found.append((0, " ".join(run(Case("alarm disarm")).stdout.split())))
    return found
