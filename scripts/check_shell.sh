#!/bin/sh
# Runs shellcheck on each shell script of the tree: each file that is named *.sh, or whose first line names a shell.
set -eu
cd "$(dirname "$0")/.."
find . \( -name .git -o -name .venv -o -name '.*_cache' -o -name .hypothesis -o -name __pycache__ -o -name node_modules \
    -o -name target -o -path ./build -o -path ./tour \) -prune -o -type f -exec awk '
        FILENAME ~ /\.sh$/ || /^#!.*[\/ ](ba|da)?sh( |$)/ { printf "%s%c", FILENAME, 0 }
        { nextfile }' {} + | xargs -0 shellcheck
