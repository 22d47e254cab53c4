#!/bin/sh
# Updates the pinned versions and hashes of all packages that `make setup`, `make test`, `make docs` and `make rpm` install.
# Needs uv.
#   relock.sh            updates all packages
#   relock.sh --keep     only adds new requirements of pyproject.toml and the .in files
# Each package is pinned in one file; requirements.txt has the run-time packages, which the RPMs include. Only
# site-requirements.txt repeats some, in the same versions, because Sphinx has an environment of its own.
set -eu
cd "$(dirname "$0")"
upgrade=--upgrade
[ "${1:-}" != --keep ] || upgrade=

pin() { # output, input, options
    output=$1 input=$2
    shift 2
    # shellcheck disable=SC2086
    uv pip compile --quiet $upgrade --generate-hashes --no-annotate --no-header --python-version 3.11 \
        -o "$output" "$@" "$input"
}

# Options that omit packages pinned in other files, and use their versions.
beside() {
    for file; do
        printf -- '--constraint %s\n' "$file"
        sed -n 's/^\([^ =]*\)==.*/--no-emit-package \1/p' "$file"
    done
}

linux='--python-platform x86_64-manylinux_2_28'
# shellcheck disable=SC2046,SC2086
{
    pin requirements.txt ../../pyproject.toml $linux
    pin build-requirements.txt build-requirements.in $linux
    pin node-requirements.txt node-requirements.in $linux
    pin cross-requirements.txt cross-requirements.in $linux $(beside build-requirements.txt)
    pin encryption-requirements.txt ../../pyproject.toml $linux --extra encryption $(beside requirements.txt)
    pin test-requirements.txt ../../pyproject.toml $linux --extra dev --extra aio $(beside requirements.txt build-requirements.txt)
    pin driver-requirements.txt driver-requirements.in $linux $(beside requirements.txt test-requirements.txt)
    pin site-requirements.txt site-requirements.in $linux -c requirements.txt -c build-requirements.txt -c test-requirements.txt
}
