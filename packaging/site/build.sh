#!/bin/sh
# Builds the manual as a site with navigation and search, `make docs`. It fails on a broken link or anchor. A second run
# does nothing. Variables of the environment, with their defaults:
#   SOURCE  the tree with the pages, this one
#   SITE    the folder for the site, build/site/html
# Only the first run uses the network, to install Sphinx with known hashes into build/site/tools.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tree=$(cd "$here/../.." && pwd)
SITE=${SITE:-$tree/build/site/html}
tools=$tree/build/site/tools
lock=$here/../rpm/site-requirements.txt

say() { printf 'site: %s\n' "$*" >&2; }

install_tools() {
    say "installing Sphinx"
    rm -rf "$tools"
    for python in python3.15 python3.14 python3.13 python3.12 python3.11 ''; do
        [ -n "$python" ] || { say "expected Python 3.11 or newer, with venv" && exit 1; }
        if "$python" -m venv "$tools" 2>/dev/null; then break; fi
    done
    "$tools/bin/python" -m pip install --quiet --disable-pip-version-check --require-hashes -r "$lock"
    cp "$lock" "$tools/installed.txt"
}

mkdir -p "$tree/build/site"
# Tests and the build of the packages may start at the same time.
exec 9>"$tools.lock"
flock 9
cmp -s "$lock" "$tools/installed.txt" || install_tools
exec 9>&-
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$tools/bin/python" "$here/sources.py" "${SOURCE:-$tree}" "$work/source"
# With all that the site depends on, so that a change of it is noticed.
mkdir "$work/source/own"
cp "$here"/*.* "$lock" "$work/source/own"
cp "$here/conf.py" "$work/source"
wanted=$(cd "$work/source" && find . -type f -print0 | sort -z | xargs -0 sha256sum | sha256sum)
[ "$(cat "$SITE.made-from" 2>/dev/null || true)" != "$wanted" ] || [ ! -d "$SITE" ] || exit 0

say "building"
LC_ALL=C.UTF-8 "$tools/bin/python" -m sphinx --quiet --fail-on-warning --doctree-dir "$work/trees" "$work/source" "$work/html"
"$tools/bin/python" "$here/sections.py" "$work/html"
(cd "$work/html" && rm -rf .buildinfo objects.inv _sources searchindex.js _static/searchtools.js)
find "$work/html" \( -name '*.map' -o -type f -empty \) -delete
# The site has scripts and styles of these packages.
for package in furo pygments snowballstemmer sphinx; do
    printf '\n=== %s ===\n\n' "$package"
    cat "$tools"/lib/*/site-packages/"$package"-[0-9]*.dist-info/licenses/*
done >"$work/html/licenses.txt"
rm -rf "$SITE"
mv "$work/html" "$SITE"
printf '%s\n' "$wanted" >"$SITE.made-from"
say "open $SITE/index.html"
