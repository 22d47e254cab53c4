#!/bin/sh
# Builds the Debian packages from the RPMs, and a signed repository of them: `make deb`. Variables of the environment,
# with their defaults:
#   ARCH        as for `make rpm`; if it is set, the folders below are build/rpm-ARCH and build/deb-ARCH
#   RPMS        the folder of the RPMs, build/rpm/repository
#   REPOSITORY  a repository to which the packages are added; by default build/deb/repository, which has only this build
#   BASEURL     the URL in the .sources file, file://REPOSITORY
#   SIGN_AS     a secret key of the user's GnuPG; by default the test key of `make rpm`
set -eu
here=$(cd "$(dirname "$0")" && pwd)
build=$here/../../build
suffix=${ARCH:+-$ARCH}
RPMS=${RPMS:-$build/rpm$suffix/repository}

fail() { printf 'deb: %s\n' "$*" >&2 && exit 1; }

for need in dpkg-deb:dpkg rpm2archive:rpm python3:python3; do
    command -v "${need%:*}" >/dev/null || fail "${need%:*} is missing: apt-get install ${need#*:}"
done
[ -d "$RPMS/repodata" ] || fail "$RPMS: expected the repository of \`make rpm\`"

converted=$(mktemp -d)
trap 'rm -rf "$converted"' EXIT
python3 "$here/convert.py" "$converted" "$RPMS"/*.rpm
repository=$(realpath -m "${REPOSITORY:-$build/deb$suffix/repository}")
[ -n "${REPOSITORY:-}" ] || rm -rf "$repository"
TEST_KEY=$build/rpm$suffix/test-key "$here/repository.sh" "$repository" "$converted"/*.deb
ls -l "$repository"/*.deb >&2
