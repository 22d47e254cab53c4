#!/bin/sh
# Style, lints and tests of the Rust crates. They need nothing that `setup.sh` builds.
set -eu
cd "$(dirname "$0")/.."
command -v cargo >/dev/null 2>&1 || PATH="$HOME/.cargo/bin:$PATH"
# The crates share what they build: the library for TLS alone takes a minute.
export CARGO_TARGET_DIR="$PWD/build/crates"
# Debug information takes time to write and to link, and a failed test names its line without it.
export CARGO_PROFILE_DEV_DEBUG=false
for crate in wire rows benchmarks/loadgen; do
    cargo fmt --manifest-path "$crate/Cargo.toml" --check
    cargo clippy --quiet --manifest-path "$crate/Cargo.toml" --all-targets -- -D warnings
    cargo test --quiet --manifest-path "$crate/Cargo.toml"
done
