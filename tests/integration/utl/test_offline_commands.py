"""Each command that works without a running member, on the data that each release has stored.

Also what a member of an earlier release needs from today's files until it is restarted.
"""

from __future__ import annotations

import ast
import json
import os
import shutil
import subprocess
import sys
from base64 import b64decode
from pathlib import Path

import pytest

from etcd_server.storage.verify import verify
from tests.live import ROOT
from tests.stored.packing import unpack
from tests.stored.test_fixtures import BETWEEN, ENCRYPTION, ENDS, RELEASES, WITH_ALL_FEATURES, files_of
from tests.waiting import WAIT_S

PROGRAMS = Path(sys.executable).parent
DIRECTORIES = [
    *((name, f"plain/{end}") for name in RELEASES for end in ENDS),
    *((name, "plain/stopped") for name in BETWEEN),
    *((name, f"encrypted/{end}") for name in WITH_ALL_FEATURES for end in ENDS),
]
KEYS = "SELECT hex(key_blob) AS key, hex(value_blob) AS value, revision FROM keys ORDER BY 1"
# As the last release starts the writer of a snapshot.
SNAPSHOT_WRITER = (
    "import os, sys; sys.path[:] = sys.argv[4:]; del sys.argv[4:]; "
    "from etcd_server.interchange.pacing import begin; begin(os.pipe2(os.O_NONBLOCK)[0]); "
    "from etcd_server.interchange.export import main; os._exit(main())"
)


def run(program, *arguments, given="", **options):
    done = subprocess.run(
        [PROGRAMS / program, *arguments],
        input=given,
        env={**os.environ, "PYTHONPATH": str(ENCRYPTION)},
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        **options,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def query(data_dir, statement, *key):
    return json.loads(run("etcd-pyutl", "sql", "--data-dir", data_dir, *key, "-w", "json", statement))


@pytest.mark.skipif(not (ENCRYPTION / "apsw").exists(), reason="scripts/setup.sh test installs encryption")
@pytest.mark.parametrize(("name", "part"), DIRECTORIES)
def test_each_offline_command(tmp_path, name, part):
    expected, source, copy = unpack(name, tmp_path), tmp_path / part, tmp_path / "copy"
    kind, _, end = part.partition("/")
    key = ["--data-key-file", tmp_path / "data.key"] if kind == "encrypted" else []
    before = files_of(source)
    keys = query(source, f"{KEYS}, (SELECT count(*) FROM store, leases, members)", *key)
    run("etcd-pyutl", "backup", "copy", source, "--data-dir", copy, *key, *(["--decrypt"] if key else []))
    assert files_of(source)["format"] == before["format"], "readers do not migrate"
    copied = {bytes.fromhex(each["key"]): bytes.fromhex(each["value"]) for each in query(copy, KEYS)}
    stored = expected[kind]["keys by revision"][-1]
    assert copied == {b64decode(each["key"]): b64decode(each.get("value", "")) for each in stored}
    if end == "killed":  # the other commands are for a member that was stopped
        return
    (tmp_path / "new.key").write_text("ab" * 32)
    (tmp_path / "new.key").chmod(0o600)
    new_key = ["--data-key-file", tmp_path / "new.key"]
    rekeyed = shutil.copytree(source, tmp_path / "rekeyed")
    run("etcd-py", "rekey", rekeyed, *key, "--new-data-key-file", new_key[1])
    assert query(rekeyed, KEYS, *new_key) == keys
    run("etcd-pyutl", "migrate", "--data-dir", source, *key, "--target-version", "3.5")
    run("etcd-pyutl", "reset-root-password", "--data-dir", source, given="a new one\n")
    run("etcd-pyutl", "defrag", "--data-dir", source, *key)
    assert query(source, KEYS, *key) == keys


@pytest.mark.parametrize("name", WITH_ALL_FEATURES)
def test_a_member_of_an_earlier_release_saves_a_snapshot_with_the_files_of_today(tmp_path, name):
    unpack(name, tmp_path)
    source, path, restored = tmp_path / "plain/stopped", tmp_path / "snapshot.db", tmp_path / "restored"
    with path.open("w+b") as file:
        arguments = [source / "state.db", str(file.fileno()), "3.6.0", ROOT, *sys.path]
        size = run("python", "-I", "-S", "-B", "-c", SNAPSHOT_WRITER, *arguments, pass_fds=[file.fileno()])
    assert int(size) + 32 == path.stat().st_size
    run("etcd-pyutl", "snapshot", "restore", path, "--data-dir", restored)
    assert verify(restored).is_sound and query(restored, KEYS) == query(source, KEYS)
    run("etcd-pyutl", "hashkv", path)


def test_a_running_member_imports_no_module_of_the_package_for_the_first_time():
    """After an upgrade it would get a module of another release."""
    at_the_start = (
        "startup/",
        "utl/",
        "config/",
        "proxy/",
        "cli.py",
        "runtime/tls/",
        "interchange/export.py",
    )
    top, late = ROOT / "etcd_server", set()
    for path in top.rglob("*.py"):
        if not str(path.relative_to(top)).startswith(at_the_start):
            functions = (each for each in ast.walk(ast.parse(path.read_text())) if hasattr(each, "args"))
            imports = (
                each for one in functions for each in ast.walk(one) if isinstance(each, ast.ImportFrom)
            )
            late |= {each.module for each in imports if each.module.startswith("etcd_")}
    loaded_by_the_start = {
        "etcd_server.transport.metrics.exposition",
        "etcd_server.storage.directory.ownership",
    }
    assert late == loaded_by_the_start
