#!/bin/sh
# `make test-night PARTS=tools`: imports each module and runs the demo with the lowest version that pyproject.toml allows for each
# dependency. pip keeps such a version if it is installed already.
set -eu
cd "$(dirname "$0")/.."
lowest=build/lowest
rm -rf "$lowest"
.venv/bin/python -m venv "$lowest"
.venv/bin/python - >"$lowest/requirements.txt" <<'END'
import sys, tomllib

with open("pyproject.toml", "rb") as file:
    project = tomllib.load(file)["project"]
for requirement in project["dependencies"] + project["optional-dependencies"]["aio"]:
    if ">=" not in requirement:
        sys.exit(f"test-lowest: pyproject.toml states no lowest version of {requirement}")
    print(requirement.replace(">=", "=="))
END
ETCD_PY_IN_PLACE=1 "$lowest/bin/pip" install --quiet --disable-pip-version-check -r "$lowest/requirements.txt" --editable .
"$lowest/bin/python" - <<'END'
import importlib, pkgutil

for name in ("etcd_server", "etcd_client", "etcd_ctl", "etcd_fleet", "etcd_common", "etcd_agent", "etcd_agent_plugins"):
    for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
        # _rows is an extension of SQLite, not of Python.
        if not module.name.endswith((".__main__", "._rows")):
            importlib.import_module(module.name)
END
for program in etcd-py etcd-pyctl etcd-pyutl etcd-py-agent; do "$lowest/bin/$program" --help >/dev/null; done
"$lowest/bin/python" -m scripts.demo
