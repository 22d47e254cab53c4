#!/bin/sh
# build.sh FOLDER: builds the wheel etcd-py-client there, without the network. PYTHON must have setuptools.
set -eu
output=$(realpath -m "${1:?expected the folder for the wheel}")
cd "$(dirname "$0")/../.."
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT

tar -c --exclude __pycache__ --exclude etcd_common/documents etcd_client etcd_common | tar -x -C "$source"
cp LICENSE docs/how-to/library.md packaging/client/pyproject.toml "$source"
"${PYTHON:=.venv/bin/python}" scripts/version.py pip >"$source/VERSION"
mkdir -p "$output"
"$PYTHON" -c 'import os, sys; os.chdir(sys.argv[1]); from setuptools import build_meta; build_meta.build_wheel(sys.argv[2])' \
    "$source" "$output" >/dev/null
ls "$output"/etcd_py_client-*.whl
