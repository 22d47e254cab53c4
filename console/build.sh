#!/bin/sh
# Builds the console into the server's package, from the versions of package-lock.json. A second run does nothing.
# The exit status is 3 if there is no Node.js that is new enough.
set -eu
cd "$(dirname "$0")/.."
. scripts/toolchains.sh
cd console
static=../etcd_server/transport/http/console/static

# The name of a file that marks this content of these files as built.
mark() { printf '.built-%s' "$(find "$@" -type f -print0 | sort -z | xargs -0 sha256sum | sha256sum | cut -c1-16)"; }

installed=node_modules/$(mark package-lock.json)
built=node_modules/$(mark package-lock.json vite.config.ts index.html src)
if [ -e "$built" ] && [ -e "$static/index.html.gz" ]; then exit 0; fi
if ! has_node; then
    echo "console: expected Node.js 26 or newer, with npm" >&2
    exit 3
fi
echo "console: building" >&2
[ -e "$installed" ] || npm ci --ignore-scripts --no-audit --no-fund --loglevel error >/dev/null || exit 1
rm -f node_modules/.built-*
touch "$installed"
npm run --silent build -- --logLevel warn || exit 1
touch "$built"
