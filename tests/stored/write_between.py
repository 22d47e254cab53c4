"""Writes the fixture of an unreleased version of state.db: `python -m tests.stored.write_between COMMIT`.

The storage code of that commit migrates the killed member of the first release. This needs no build.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.live import ROOT
from tests.stored.packing import EXPECTED, pack, unpack
from tests.waiting import WAIT_S

_MIGRATE = """
import sys
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION

RaftLog.open(f"{sys.argv[1]}/raft.db").close()
StateDatabase.open(f"{sys.argv[1]}/state.db", STATE_SCHEMA, STATE_SCHEMA_VERSION).close()
print(STATE_SCHEMA_VERSION)
"""


def main(commit: str) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        work, fixture = Path(temporary), Path(temporary, "fixture")
        subprocess.run(
            ["git", "archive", "-o", work / "code.tar", commit], cwd=ROOT, check=True, timeout=WAIT_S
        )
        subprocess.run(["tar", "xf", "code.tar", "etcd_server"], cwd=work, check=True, timeout=WAIT_S)
        expected = unpack("7cd90b6", work / "first")
        (fixture / "plain").mkdir(parents=True)
        data_dir = (work / "first/plain/killed").rename(fixture / "plain/stopped")
        version = subprocess.check_output(
            [sys.executable, "-c", _MIGRATE, data_dir], cwd=work, timeout=WAIT_S
        )
        (fixture / EXPECTED).write_text(json.dumps({name: expected[name] for name in ("features", "plain")}))
        print(pack(fixture, f"state-{int(version)}-{commit}"))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python -m tests.stored.write_between COMMIT")
    main(sys.argv[1])
