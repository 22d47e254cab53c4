"""`etcd-pyctl audit` on files."""

import bz2
import gzip
import json
import lzma
from pathlib import Path

import pytest

from tests.ctl import run_ctl

LOG = b"".join(b'{"time":"2020-01-0%dT10:00:00.5+00:00","keys":["/day/%d"]}\n' % (day, day) for day in (1, 2))


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress])
def test_a_compressed_log_is_not_taken_for_an_empty_one(tmp_path: Path, compress) -> None:
    (path := tmp_path / "audit.log.1").write_bytes(compress(LOG))
    done = run_ctl("", "audit", str(path))
    assert done.returncode and "compressed" in done.stderr


def test_until_includes_its_second(tmp_path: Path) -> None:
    (path := tmp_path / "audit.log").write_bytes(LOG)
    found = run_ctl("", "audit", str(path), "--until", "2020-01-01T10:00:00Z").stdout
    assert "/day/1" in found and "/day/2" not in found


def test_a_key_is_found_among_those_that_a_line_omits(tmp_path: Path) -> None:
    old = {"time": "2020-01-01T10:00:00+00:00", "user": "old", "keys": ["/a"], "keys_omitted": 2}
    new = old | {"user": "new", "omitted_range": ["/b", "/d\0"]}
    (path := tmp_path / "audit.log").write_text(f"{json.dumps(old)}\n{json.dumps(new)}\n")
    for key, users in (("/d", ["old", "new"]), ("/e", ["old"])):
        lines = run_ctl("", "audit", str(path), "--key", key, "-w", "json").stdout.splitlines()
        assert [json.loads(line)["user"] for line in lines] == users
