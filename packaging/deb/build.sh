#!/bin/sh
# Builds the Debian packages from the RPMs, and a signed repository of them: `make deb`. Variables of the environment,
# with their defaults:
#   RPMS        the folder of the RPMs, build/rpm/repository
#   REPOSITORY  the folder of the repository, build/deb/repository
#   BASEURL     the URL in the .sources file, file://REPOSITORY
#   SIGN_AS     a secret key of the user's GnuPG; by default a new key, which is only suitable for tests
set -eu
here=$(cd "$(dirname "$0")" && pwd)
RPMS=${RPMS:-$here/../../build/rpm/repository}
repository=$(realpath -m "${REPOSITORY:-$here/../../build/deb/repository}")
BASEURL=${BASEURL:-file://$repository}

fail() { printf 'deb: %s\n' "$*" >&2 && exit 1; }

for need in dpkg-deb:dpkg apt-ftparchive:apt-utils rpm2archive:rpm gpg:gnupg python3:python3; do
    command -v "${need%:*}" >/dev/null || fail "${need%:*} is missing: apt-get install ${need#*:}"
done
[ -d "$RPMS/repodata" ] || fail "$RPMS: expected the repository of \`make rpm\`"

mkdir -p "$repository"
rm -f "$repository"/*.deb "$repository/InRelease"
python3 "$here/convert.py" "$repository" "$RPMS"/*.rpm

if [ -z "${SIGN_AS:-}" ]; then
    SIGN_AS=tests@etcd-py.invalid
    GNUPGHOME=$(mktemp -d)
    export GNUPGHOME
    trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
    gpg --batch --quiet --passphrase '' --quick-generate-key "etcd-py tests <$SIGN_AS>" ed25519 sign 30d 2>/dev/null
fi
cd "$repository"
apt-ftparchive packages . >Packages
release=$(apt-ftparchive -o APT::FTPArchive::Release::Origin=etcd-py release .)
printf '%s\n' "$release" | gpg --quiet --local-user "$SIGN_AS" --digest-algo SHA512 --clearsign >InRelease
# The file contains the key, so that the key is trusted for this repository only.
{
    printf 'Types: deb\nURIs: %s\nSuites: ./\nSigned-By:\n' "$BASEURL"
    gpg --quiet --armor --export "$SIGN_AS" | sed 's/^$/./; s/^/ /'
} >etcd-py.sources
ls -l "$repository"/*.deb >&2
