#!/bin/sh
# All tests of the project: those in Rust and TypeScript, then those in Python, several files at the same time,
# because many of them wait for servers. `make check` checks style, types and imports.
set -eu
cd "$(dirname "$0")/.."
command -v cargo >/dev/null 2>&1 || PATH="$HOME/.cargo/bin:$PATH"
# The crates share what they build: the library for TLS alone takes a minute.
export CARGO_TARGET_DIR="$PWD/build/crates"
for crate in wire rows benchmarks/loadgen; do
    cargo fmt --manifest-path "$crate/Cargo.toml" --check
    cargo clippy --quiet --manifest-path "$crate/Cargo.toml" --all-targets -- -D warnings
    cargo test --quiet --manifest-path "$crate/Cargo.toml"
done
(cd console && npm test --silent)
exec .venv/bin/python -m pytest -n "$(($(nproc) + 1))" --dist loadfile --durations 20 "$@"
