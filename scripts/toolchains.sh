# shellcheck shell=sh
# Sourced by the scripts that build, in the project's root: puts a Rust and a Node.js that are new enough on PATH.
RUST_VERSION=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' wire/Cargo.toml)

# has_rust [CARGO]
has_rust() {
    found=$("${1:-cargo}" --version 2>/dev/null | cut -d' ' -f2)
    [ -n "$found" ] && printf '%s\n' "$RUST_VERSION" "$found" | sort -V -C
}

has_node() {
    command -v npm >/dev/null 2>&1 && node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' 2>/dev/null
}

if ! has_rust && has_rust "${HOME:-}/.cargo/bin/cargo"; then PATH="$HOME/.cargo/bin:$PATH"; fi
# scripts/setup.sh creates this folder if the machine has no such Node.js.
PATH="$PWD/.venv/node/bin:$PATH"
export PATH
