"""Plans the writes of `rollout undo --keys` for the console, with the code of that command.

`undos.py` runs it as a program. Its input is a line with the question, and then `restores.input_of`.
"""

from __future__ import annotations

import json
import sys
from base64 import b64encode
from collections.abc import Iterator, Mapping
from typing import BinaryIO
from urllib.parse import unquote

from etcd_client import Client, EtcdError
from etcd_client.changeset import KeyChange
from etcd_fleet.operator.errors import FleetError, NotApplicable
from etcd_fleet.operator.held import held_by, plan_held_restore
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.restore_keys import plan_restore
from etcd_fleet.operator.undo import plan_undo
from etcd_fleet.protocol.paths import Paths
from etcd_server.api.proto import rpc_pb2
from etcd_server.transport.http.console.known_reads import KnownReads, Result, UnknownReadsError
from etcd_server.transport.http.console.restores import MOST_READS, Read
from etcd_server.transport.http.console.undos import Question


def answer(question: Question, results: Mapping[Read, Result]) -> dict[str, object]:
    """Return the writes, the reads that they depend on, or a refusal. console/README.md has the fields."""
    of_group = next(iter(results))
    try:
        changes = _plan(Client(transport=KnownReads(results, of_group.revision)), question)
    except UnknownReadsError as unknown:
        reads = [*results, *unknown.reads]
        if len(reads) > MOST_READS:
            return {"refusal": f"the old values need more than {MOST_READS} reads; use the command"}
        return {"reads": [read.to_json() for read in reads]}
    except FleetError as error:
        return {"refusal": str(error)}
    except EtcdError as error:
        return {"refusal": error.text}
    return {"writes": [[_base64(each.key), _base64(each.value), each.mod_revision] for each in changes]}


def _plan(client: Client, question: Question) -> list[KeyChange]:
    """Return the writes that put the rollout's keys back. Raises FleetError and EtcdError."""
    prefix, _, name = question.group.rpartition("/")
    group, resource = read_group(client, Paths(prefix, unquote(name))), unquote(question.resource)
    if held_by(group, resource, question.rollout):
        return plan_held_restore(client, group, resource, question.rollout)
    latest = group.resources[resource].progress
    if not latest.is_open or latest.number != question.rollout:
        raise NotApplicable(f"rollout {resource} #{question.rollout} holds no keys back any more")
    return plan_restore(client, group, plan_undo(group, resource=resource))


def _base64(data: bytes | None) -> str | None:
    return None if data is None else b64encode(data).decode()


def _results_in(stream: BinaryIO) -> Iterator[tuple[Read, Result]]:
    """Parse the reads. A read of the present gets its revision, so that a repetition finds the same keys."""
    while line := stream.readline():
        fields, error, size_bytes = json.loads(line)
        read, response = Read.from_json(fields), rpc_pb2.RangeResponse.FromString(stream.read(size_bytes))
        read = read._replace(revision=read.revision or response.header.revision)
        yield read, tuple(error) if error else response


def main() -> None:
    question = Question(*json.loads(sys.stdin.buffer.readline()))
    json.dump(answer(question, dict(_results_in(sys.stdin.buffer))), sys.stdout)


if __name__ == "__main__":
    main()
