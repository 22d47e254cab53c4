"""A new installation keeps 30 days of history; an existing one never begins to compact by an upgrade."""

from __future__ import annotations

import os
import re
import runpy
import shutil
import subprocess
from pathlib import Path

import pytest

from etcd_server.config.settings import load, parse_command_line
from tests.markdown import ROOT
from tests.packages.test_configuration import environment
from tests.waiting import WAIT_S

MONTH_S = 30 * 86_400
GENERATOR = runpy.run_path(str(ROOT / "packaging/configuration.py"))
SCRIPTS = runpy.run_path(str(ROOT / "packaging/deb/maintainer_scripts.py"))["maintainer_scripts"]
PACKAGED = {"etcd-py.conf": GENERATOR["environment_file"](), "etcd-py.toml": GENERATOR["toml_file"]()}
OF_0_3_0 = {name: re.sub(r"(?im)^.*compact.near.quota.*\n", "", text) for name, text in PACKAGED.items()}
FORMER = {name: re.sub(r'(?m)^(.*)"720h"$', r'#\1"0"', text) for name, text in OF_0_3_0.items()}
"""The files of 0.2.0, as far as the retention goes."""


def install(root: Path, *, replaces: bool = True) -> None:
    """The scripts of the Debian package. replaces: nobody has changed the settings, so they are replaced."""

    def run(script: str, *arguments: str) -> None:
        command = ["sh", "-c", SCRIPTS("etcd-py", [])[script], script, *arguments]
        variables = {"PATH": os.environ["PATH"], "DPKG_ROOT": str(root)}
        subprocess.run(command, env=variables, check=True, timeout=WAIT_S, capture_output=True)

    run("preinst", "upgrade" if (root / "etc").exists() else "install")
    if replaces:
        write(root, PACKAGED)
    run("postinst", "configure")
    assert {each.name for each in (root / "etc/etcd-py").iterdir()} == PACKAGED.keys()


def write(root: Path, files: dict[str, str]) -> None:
    (root / "etc/etcd-py").mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (root / "etc/etcd-py" / name).write_text(text)


def retentions_s(root: Path) -> list[float]:
    """What a member keeps with each of the two files; 0: everything."""
    return [config.auto_compaction_retention for config in configs(root)]


def configs(root: Path):
    folder = root / "etc/etcd-py"
    loaded = (
        load(parse_command_line([]), environment((folder / "etcd-py.conf").read_text())),
        load(parse_command_line(["--config-file", str(folder / "etcd-py.toml")]), {}),
    )
    return [each.config for each in loaded]


def add_data(root: Path) -> None:
    (root / "var/lib/etcd-py").mkdir(parents=True)
    (root / "var/lib/etcd-py/state.db").touch()


def test_a_new_installation_keeps_30_days_also_after_its_upgrade(tmp_path: Path) -> None:
    install(tmp_path)
    assert retentions_s(tmp_path) == [MONTH_S, MONTH_S]
    add_data(tmp_path)
    install(tmp_path)
    assert retentions_s(tmp_path) == [MONTH_S, MONTH_S]


def test_unchanged_settings_are_replaced_but_keep_everything(tmp_path: Path) -> None:
    write(tmp_path, FORMER)
    for _ in range(2):
        install(tmp_path)
        assert retentions_s(tmp_path) == [0, 0]


@pytest.mark.parametrize("is_new", [True, False])
def test_only_a_new_installation_compacts_near_the_quota(tmp_path: Path, is_new: bool) -> None:
    if not is_new:
        write(tmp_path, OF_0_3_0)
    for _ in range(2):
        install(tmp_path)
        assert [config.compact_near_quota for config in configs(tmp_path)] == [is_new, is_new]
        assert retentions_s(tmp_path) == [MONTH_S, MONTH_S]


def test_an_installation_over_old_data_keeps_everything(tmp_path: Path) -> None:
    add_data(tmp_path)
    install(tmp_path)
    assert retentions_s(tmp_path) == [0, 0]


@pytest.mark.parametrize("line", ['ETCD_NAME="m1"', 'ETCD_AUTO_COMPACTION_RETENTION="720h"'])
def test_changed_settings_are_not_touched(tmp_path: Path, line: str) -> None:
    changed = f"{FORMER['etcd-py.conf']}{line}\n"
    write(tmp_path, {**FORMER, "etcd-py.conf": changed})
    install(tmp_path, replaces=False)
    assert (tmp_path / "etc/etcd-py/etcd-py.conf").read_text() == changed


@pytest.mark.skipif(shutil.which("rpmspec") is None, reason="there is no rpmspec")
def test_the_rpm_runs_the_same_scripts(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "packaging/retention", tmp_path / "retention")
    for package in ("libs", "server", "agent", "encryption", "crates"):
        (tmp_path / f"bundled-{package}.inc").touch()
    macros = (f"_sourcedir {tmp_path}", "ver 1", "rel 1", "day Fri Jan 01 2100", "pythons 3.11")
    macros += ("machine x86_64", "rust_version 1")
    command = ["rpmspec", "--parse", *(f"--define={each}" for each in macros), "packaging/rpm/etcd-py.spec"]
    spec = subprocess.run(
        command, cwd=ROOT, check=True, timeout=WAIT_S, capture_output=True, text=True
    ).stdout
    for section, name in (("pre", "before.sh"), ("post", "after.sh")):
        scriptlet = re.search(rf"^%{section}\n(.*?)^%", spec, re.M | re.S)[1]
        lines = (tmp_path / "retention" / name).read_text().splitlines()
        assert "\n".join(each for each in lines if not each.startswith("#")) in scriptlet
