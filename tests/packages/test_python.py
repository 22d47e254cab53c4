"""An installation keeps the Python that it has chosen, and has bytecode for it."""

import hashlib
import importlib.util
import py_compile
import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

from tests.markdown import ROOT
from tests.waiting import WAIT_S

PROGRAM = "import os, apsw\ndef main():\n    print(os.environ['PYTHON'], apsw.NAME)\n"


class Host:
    """The scripts of etcd-py-libs in a folder, and Pythons that tell their version in a variable."""

    def __init__(self, folder):
        self.private, self.bin = folder / "etcd-py", folder / "bin"
        self.bin.mkdir()
        self.write("site-packages/program.py", PROGRAM)
        self.write("site-packages/apsw/__init__.py", "NAME = 'plain'")
        for name in ("launch", "select-python", "launch.py", "bytecode.py"):
            script = Path(shutil.copy(ROOT / "packaging/rpm" / name, self.private))
            text = script.read_text().replace("@PYTHONS@", "3.13 3.12 3.11")
            text = text.replace("/etc/fapolicyd", str(folder / "fapolicyd"))
            script.write_text(text.replace("@BINDIR@", str(self.bin)))

    def write(self, name, text=""):
        (self.private / name).parent.mkdir(parents=True, exist_ok=True)
        (self.private / name).write_text(text)
        return self.private / name

    def install_python(self, *versions):
        for version in versions:
            program = self.bin / f"python{version}"
            program.write_text(f'#!/bin/sh\nPYTHON={version} exec {sys.executable} "$@"\n')
            program.chmod(0o755)

    def run(self, name, *arguments, status=0):
        command = [self.private / name, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S)
        assert done.returncode == status, done.stderr
        return (done.stdout + done.stderr).strip()

    def launch(self, status=0):
        return self.run("launch", "program:main", "etcd-py", status=status)


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def test_a_newer_python_is_used_only_when_it_is_selected(host):
    host.install_python("3.11", "3.12", "3.15")
    host.run("select-python")
    host.install_python("3.13")
    assert host.launch() == "3.12 plain"
    host.run("select-python")  # as an upgrade does
    assert host.launch() == "3.12 plain"
    host.run("select-python", "3.13")
    assert host.launch() == "3.13 plain"


@pytest.mark.parametrize(("version", "status"), [("3.12", 1), ("3.15", 1), ("3.1", 1), ("python3", 2)])
def test_a_python_that_cannot_be_used_is_refused(host, version, status):
    host.install_python("3.11", "3.15")
    host.run("select-python")
    assert "3.13 3.12 3.11" in host.run("select-python", version, status=status)
    assert host.launch() == "3.11 plain"


def test_the_chosen_python_is_removed(host):
    host.install_python("3.11", "3.12")
    host.run("select-python")
    (host.bin / "python3.12").unlink()
    assert host.launch() == "3.11 plain"
    (host.bin / "python3.11").unlink()
    assert host.launch(status=1).endswith("versions 3.13 3.12 3.11; found none")


def test_encryption_for_another_python_is_not_imported(host):
    host.install_python("3.11")
    host.write("encryption/apsw/__init__.cpython-310-x86_64-linux-gnu.so")
    host.write("encryption/apsw/__init__.py", "NAME = 'of pip'")
    assert host.launch() == "3.11 plain"


def test_the_package_of_encryption_comes_before_the_folder_of_pip(host):
    host.install_python("3.11")
    for folder in ("encryption", "sqlite3mc"):
        host.write(f"{folder}/apsw/__init__{EXTENSION_SUFFIXES[0]}")
        assert f"/{folder}/apsw/__init__" in host.launch(status=1)  # The empty file cannot be loaded.


def test_the_bytecode_follows_upgrades_and_removals(host):
    host.install_python("3.11")
    source, removed = host.private / "site-packages/apsw/__init__.py", host.write("sqlite3mc/old/module.py")
    host.run("select-python")
    cache = Path(importlib.util.cache_from_source(source))
    assert b"plain" in cache.read_bytes()

    source.write_text("NAME = 'newer'")
    removed.unlink()
    assert host.launch() == "3.11 newer"  # Also if no scriptlet runs, as in a downgrade to 0.2.0.
    host.run("select-python")
    assert b"newer" in cache.read_bytes()
    assert not (host.private / "sqlite3mc").exists()


def test_fapolicyd_is_told_of_the_bytecode_that_no_package_has(host, tmp_path):
    host.install_python("3.11")
    unchecked = py_compile.PycInvalidationMode.UNCHECKED_HASH
    py_compile.compile(host.private / "site-packages/program.py", invalidation_mode=unchecked)  # as packaged
    host.run("select-python")
    assert not (tmp_path / "fapolicyd").exists()

    (tmp_path / "fapolicyd/trust.d").mkdir(parents=True)
    for name in ("plain", "newer"):
        source = host.write("site-packages/apsw/__init__.py", f"NAME = '{name}'")
        host.run("select-python")
        cache = Path(importlib.util.cache_from_source(source))
        [listed] = (tmp_path / "fapolicyd/trust.d").iterdir()
        digest = hashlib.sha256(cache.read_bytes()).hexdigest()
        assert listed.read_text().splitlines()[1:] == [f"{cache} {cache.stat().st_size} {digest}"]
        assert host.launch() == f"3.11 {name}"
