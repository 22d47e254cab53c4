#!/bin/sh
# clippy.sh RUSTC ARGUMENT...: compiles as cargo has asked, and fails on any warning of rustc or clippy.
exec clippy-driver "$@" -D warnings
