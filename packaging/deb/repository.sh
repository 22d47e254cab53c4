#!/bin/sh
# repository.sh FOLDER [DEB]...: adds the packages to the apt repository in FOLDER, and signs its metadata. Earlier
# packages stay. BASEURL is the URL of the folder, for the .sources file; packaging/signing.sh describes SIGN_AS.
# With CHECK_ONLY=1 it only checks the key and the packages.
set -eu
. "$(dirname "$0")/../signing.sh"
command -v apt-ftparchive >/dev/null || fail "apt-ftparchive is missing: apt-get install apt-utils"
repository=$(realpath -m "$1")
shift
begin_signing "$repository" "$repository/etcd-py.asc"
stage_new "$repository" "$@"
# apt-ftparchive would leave a damaged package out, and succeed.
for package in "$staged"/*.deb; do
    [ ! -e "$package" ] || dpkg-deb --fsys-tarfile "$package" >/dev/null || fail "${package##*/} is damaged"
done
[ -z "${CHECK_ONLY:-}" ] || exit 0
add_staged "$repository" "$@"

cd "$repository"
public_key >etcd-py.asc
apt-ftparchive packages . >"$staged/Packages"
release=$(apt-ftparchive -o APT::FTPArchive::Release::Origin=etcd-py release "$staged")
printf '%s\n' "$release" | gpg --quiet --local-user "$fingerprint" --digest-algo SHA512 --clearsign >"$staged/InRelease"
mv "$staged/Packages" "$staged/InRelease" .
# The file contains the key, so that the key is trusted for this repository only.
{
    printf 'Types: deb\nURIs: %s\nSuites: ./\nSigned-By:\n' "${BASEURL:-file://$repository}"
    sed 's/^$/./; s/^/ /' etcd-py.asc
} >etcd-py.sources
