#!/bin/sh
# `make test-night PARTS=tools`: runs actionlint on .github/workflows. micromamba installs it into build/ if it is not in PATH.
set -eu
cd "$(dirname "$0")/.."
PATH=$PATH:$PWD/build/actionlint/bin
if ! command -v actionlint >/dev/null; then
    if ! command -v micromamba >/dev/null; then
        echo "check-workflow: expected actionlint in PATH, or micromamba to install it" >&2
        exit 1
    fi
    micromamba create --quiet --yes --prefix "$PWD/build/actionlint" --channel conda-forge actionlint
fi
actionlint .github/workflows/*.yml
