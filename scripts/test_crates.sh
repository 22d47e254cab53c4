#!/bin/sh
# test_crates.sh CRATE...: style, lints and tests of Rust crates. They reuse the dependencies that scripts/build_crates.sh has built.
set -eu
cd "$(dirname "$0")/.."
. scripts/toolchains.sh
# `cargo clippy` would go through all dependencies once more, so clippy is the compiler of the crates themselves.
export RUSTC_WORKSPACE_WRAPPER="$PWD/scripts/clippy.sh"
for crate in "$@"; do (
    cd "$crate"
    cargo fmt --check
    cargo build --quiet --locked --all-targets
    cargo test --quiet --locked
) done
