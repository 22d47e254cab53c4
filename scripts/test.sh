#!/bin/sh
# All tests of the project: those in Rust and TypeScript, then those in Python, several files at the same time,
# because many of them wait for servers. `make check` checks style, types and imports.
set -eu
cd "$(dirname "$0")/.."
scripts/test_crates.sh
(cd console && npm test --silent)
exec .venv/bin/python -m pytest -n "$(($(nproc) + 1))" --dist loadfile --durations 20 "$@"
