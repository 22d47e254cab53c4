"""The version of a build, and what pip gets: the sdist, and the messages about missing toolchains."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from importlib.metadata import version as installed_version
from itertools import pairwise
from pathlib import Path

import pytest
from packaging.version import Version

from etcd_server.version import VERSION
from scripts.version import MODULE, STAMP, forms
from tests.markdown import ROOT
from tests.waiting import SCENARIO_S, WAIT_S

NOON_S = 1_800_014_400


def git(folder: Path, *arguments: str | Path, time_s: int = NOON_S) -> str:
    variables = {"PATH": os.environ["PATH"], "GIT_COMMITTER_DATE": f"{time_s} +0200"}
    command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.invalid", *arguments]
    return subprocess.check_output(command, cwd=folder, env=variables, text=True, timeout=WAIT_S)


def copy(names: list[str], folder: Path) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)


def commit(folder: Path, time_s: int) -> dict[str, str]:
    git(folder, "commit", "-q", "--allow-empty", "-m", "A change", time_s=time_s)
    return forms(folder)


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    folder = tmp_path / "repository"
    copy([MODULE, STAMP], folder)
    (folder / STAMP).write_text("$Format:%ct$\n")
    copy([".gitattributes"], folder)
    git(folder, "init", "-q")
    git(folder, "add", ".")
    return folder


def test_each_later_commit_is_newer(repository: Path) -> None:
    """Also one of the same second, and one by a clock that is behind."""
    builds = [commit(repository, NOON_S + later_s) for later_s in (0, 0, -3600, 86400)]
    assert (builds[0]["pip"], builds[0]["release"]) == (f"{VERSION}.post20270115120000", "20270115120000")
    for older, newer in pairwise([{"pip": VERSION, "release": "1"}, *builds]):
        assert Version(older["pip"]) < Version(newer["pip"])
        assert int(older["release"]) < int(newer["release"])


def test_a_shallow_clone_and_an_export_have_the_version_of_their_commit(repository, tmp_path) -> None:
    commit(repository, NOON_S)
    expected = commit(repository, NOON_S + 60)
    git(tmp_path, "clone", "-q", "--depth", "1", repository.as_uri(), "shallow")
    assert forms(tmp_path / "shallow") == expected
    git(repository, "archive", "-o", tmp_path / "export.zip", "HEAD")
    shutil.unpack_archive(tmp_path / "export.zip", tmp_path / "export")
    assert forms(tmp_path / "export") == expected


def test_a_plain_copy_does_not_take_the_commit_of_a_repository_around_it(repository: Path) -> None:
    commit(repository, NOON_S)
    shutil.copytree(repository, repository / "copy", ignore=shutil.ignore_patterns(".git", "copy"))
    assert forms(repository / "copy") == {"pip": VERSION, "version": VERSION, "release": "1", "time": ""}


@pytest.mark.parametrize("program", ["etcd-py", "etcd-pyutl", "etcd-pyctl", "etcd-py-agent"])
def test_each_program_tells_its_version(program: str) -> None:
    said = subprocess.check_output([Path(sys.executable).with_name(program), "--version"], text=True)
    # The client and the agent do not import the server; they read what pip has recorded.
    assert (VERSION if program in ("etcd-py", "etcd-pyutl") else installed_version("etcd-py")) in said.split()


def build(hook: str, source: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Call a hook of the build backend as pip does, without a terminal; the result is beside the source."""
    return subprocess.run(
        [sys.executable, "-c", f"import setuptools.build_meta as backend; backend.{hook}('..')"],
        cwd=source, env=os.environ | variables, capture_output=True, text=True, timeout=SCENARIO_S,
        check=False,
        start_new_session=True,
    )  # fmt: skip


@pytest.fixture(scope="module")
def tracked() -> list[str]:
    listed = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True, timeout=WAIT_S)
    return [name for name in listed.split("\0") if (ROOT / name).is_file()]


@pytest.fixture(scope="module")
def sdist(tracked: list[str], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The unpacked sdist of a checkout in which things have been built; making it needs no Rust."""
    folder = tmp_path_factory.mktemp("sdist")
    copy(tracked, folder / "source")
    for name in ("wire/target/built", "console/node_modules/built", "etcd_server/transport/built.so"):
        (folder / "source" / name).parent.mkdir(exist_ok=True)
        (folder / "source" / name).touch()
    (folder / "source" / STAMP).write_text(f"{NOON_S}\n")
    done = build("build_sdist", folder / "source", CARGO="no-cargo")
    assert done.returncode == 0, done.stderr
    name = f"etcd_py-{VERSION}.post20270115120000"
    with tarfile.open(folder / f"{name}.tar.gz") as archive:
        archive.extraction_filter = lambda member, path: member
        archive.extractall(folder)
    return folder / name


def test_the_sdist_is_the_whole_source(sdist: Path, tracked: list[str]) -> None:
    found = {str(path.relative_to(sdist)) for path in sdist.rglob("*") if path.is_file()}
    assert {name for name in set(tracked) - found if not name.startswith((".git", ".ci/"))} == set()
    assert {name for name in found - set(tracked) if ".egg-info/" not in name} == {"PKG-INFO", "setup.cfg"}
    assert forms(sdist)["release"] == "20270115120000"


@pytest.mark.parametrize(("cargo", "found"), [("", "no cargo in PATH"), ("echo cargo 1.65.0", "1.65")])
def test_pip_first_says_that_rust_is_missing(sdist: Path, tmp_path: Path, cargo: str, found: str) -> None:
    if cargo:
        (tmp_path / "cargo").write_text(f"#!/bin/sh\n{cargo}\n")
        (tmp_path / "cargo").chmod(0o755)
    done = build("prepare_metadata_for_build_wheel", sdist, CARGO=str(tmp_path / "cargo"))
    [line] = done.stderr.splitlines()
    assert done.returncode == 1
    assert f"or newer, found {found}: install rustup" in line


def test_without_node_the_wheel_has_no_console(sdist: Path, tmp_path: Path) -> None:
    """The crates are left out, because they take minutes; `make test-release` runs a whole wheel."""
    source = shutil.copytree(sdist, tmp_path / "source", ignore=shutil.ignore_patterns("tests"))
    project = (source / "pyproject.toml").read_text()
    (source / "pyproject.toml").write_text(project.replace("tool.setuptools-rust.", "tool.unused."))
    for name, text in {"node": "exit 1", "cargo": "echo cargo 9.0.0"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    done = build("build_wheel", source, PATH=f"{tmp_path}:{os.environ['PATH']}")
    assert done.returncode == 0, done.stderr
    assert "installing without the web console: it needs Node.js" in done.stderr
    [wheel] = tmp_path.glob(f"etcd_py-{VERSION}.post20270115120000-*.whl")
    with zipfile.ZipFile(wheel) as archive:
        assert f'\nVERSION = "{VERSION}.post20270115120000"\n' in archive.read(MODULE).decode()
        assert not [name for name in archive.namelist() if "/static/" in name]
