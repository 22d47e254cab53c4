#!/bin/sh
# build_crates.sh dev|release: builds the Rust libraries into the Python packages; a second run does nothing.
# `dev` is not optimised and has overflow checks. It takes a third of the time, and the crates' tests reuse its
# dependencies. Libraries that `release` has built from the same source are kept.
set -eu
cd "$(dirname "$0")/.."
. scripts/toolchains.sh
profile=$1
wire=etcd_server/transport/_wire.abi3.so
rows=etcd_server/storage/extensions/_rows.abi3.so
mark=build/crates-in-place

# The libraries are part of it, because one may have been copied or deleted by hand.
fingerprint() {
    find .cargo wire/.cargo wire/Cargo.* wire/src rows/Cargo.* rows/src "$wire" "$rows" -type f -print0 2>/dev/null |
        sort -z | xargs -0 cat | sha256sum | cut -d' ' -f1
}

now=$(fingerprint)
case $(cat "$mark" 2>/dev/null || true) in "$now release" | "$now $profile") exit 0 ;; esac
echo "setup: building the Rust crates, profile $profile" >&2
(cd wire && cargo build --locked --profile "$profile")
(cd rows && cargo build --locked --profile "$profile")
built=${CARGO_TARGET_DIR:-build/crates}/$([ "$profile" = dev ] && echo debug || echo release)
# A running server has mapped the old files.
cp --remove-destination "$built/lib_wire.so" "$wire"
cp --remove-destination "$built/lib_rows.so" "$rows"
mkdir -p build
echo "$(fingerprint) $profile" >"$mark"
[ "$profile" = release ] || echo "setup: these libraries are not optimised; \`make setup\` builds those to measure or serve with" >&2
