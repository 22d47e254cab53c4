"""The wheel etcd-py-client in an empty virtual environment runs the examples of docs/how-to/library.md."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tomllib
import venv
from collections.abc import Iterable, Iterator
from importlib.metadata import Distribution, distribution
from pathlib import Path

from packaging.requirements import Requirement

from scripts.version import forms
from tests.integration.secure_support import protect
from tests.markdown import ROOT, blocks, read
from tests.servers import start_server
from tests.waiting import SCENARIO_S, WAIT_S

IMPORT_ALL = """
import importlib, importlib.util, pkgutil, etcd_client
absent = ("etcd_server", "etcd_agent", "etcd_ctl", "etcd_fleet", "apsw", "click")
assert not any(map(importlib.util.find_spec, absent))
for module in pkgutil.walk_packages(etcd_client.__path__, "etcd_client."):
    importlib.import_module(module.name)
"""


def run(*command: str | Path, **variables: str) -> str:
    done = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, timeout=SCENARIO_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def required_by(package: Distribution, extra: str = "") -> Iterator[Distribution]:
    """The packages of the tests' environment that pip would install with this one."""
    for requirement in map(Requirement, package.requires or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": extra}):
            yield (found := distribution(requirement.name))
            yield from required_by(found)


def link(packages: Iterable[Distribution], folder: Path) -> None:
    """Stands for their installation, which would need the network."""
    for package in {each.name: each for each in packages}.values():
        for name in {file.parts[0] for file in package.files or ()} - {"..", "__pycache__"}:
            (folder / name).symlink_to(str(package.locate_file(name)))


def test_the_wheel_runs_the_documented_examples(tmp_path: Path) -> None:
    wheel = run(ROOT / "packaging/client/build.sh", tmp_path, PYTHON=sys.executable).strip()
    version = forms(ROOT)["pip"]
    assert Path(wheel).name == f"etcd_py_client-{version}-py3-none-any.whl"
    venv.create(tmp_path / "venv", symlinks=True)
    python = tmp_path / "venv/bin/python"
    [site] = tmp_path.glob("venv/lib/*/site-packages")
    run(sys.executable, "-m", "zipfile", "--extract", wheel, site)  # all that installing a pure wheel does
    assert (site / "etcd_client/py.typed").exists()
    [metadata] = site.glob("*.dist-info")
    link(required_by(Distribution.at(metadata), "aio"), site)

    examples = "".join(
        block.text for block in blocks(read("docs/how-to/library.md")) if block.language == "python"
    )
    recipes = read("tests/integration/client/every_recipe.py")
    with start_server("etcd-py", tmp_path) as server:
        printed = run(
            python, "-I", "-c", IMPORT_ALL + recipes, ETCDCTL_ENDPOINTS=server.url, WAIT_S=str(WAIT_S)
        )
        protect(server, "/shop/", "/locks/shop/", "/services/shop/")
        profile = tmp_path / "etcd-py/profiles/shop.json"
        profile.parent.mkdir(parents=True)
        profile.touch(0o600)
        profile.write_text(
            json.dumps({"endpoints": [server.url], "user": "app", "password": "app's password"})
        )
        printed += run(python, "-I", "-c", examples, XDG_CONFIG_HOME=str(tmp_path))
    assert printed.splitlines() == re.findall(r"# prints: (.*)", recipes + examples)


def test_both_wheels_require_the_same_versions() -> None:
    whole, client = (
        tomllib.loads(read(path))["project"] for path in ("pyproject.toml", "packaging/client/pyproject.toml")
    )
    assert set(client["dependencies"]) <= set(whole["dependencies"])
    assert client["optional-dependencies"]["aio"] == whole["optional-dependencies"]["aio"]
    assert client["requires-python"] == whole["requires-python"]
