#!/bin/sh
# Adds the packages that `make rpm` and `make deb` have built to repositories that keep earlier builds: `make publish`.
#   TO       the folder that a web server serves; it gets the repositories rpm/ and deb/
#   BASEURL  the URL of that folder
#   SIGN_AS  a secret key of the user's GnuPG
#   RPMS     the folder of the RPMs, by default build/rpm/repository
#   DEBS     the folder of the Debian packages, by default build/deb/repository if that exists
set -eu
here=$(cd "$(dirname "$0")" && pwd)
if [ -z "${TO:-}" ] || [ -z "${BASEURL:-}" ] || [ -z "${SIGN_AS:-}" ]; then
    echo "publish: expected make publish TO=FOLDER BASEURL=URL SIGN_AS=KEY; see docs/publishing.md" >&2
    exit 2
fi
url=${BASEURL%/}
debs=${DEBS:-$here/../build/deb/repository}

BASEURL=$url/rpm "$here/rpm/repository.sh" "$TO/rpm" "${RPMS:-$here/../build/rpm/repository}"/*.rpm
echo "publish: for yum, $url/rpm/etcd-py.repo" >&2
if [ -n "${DEBS:-}" ] || [ -d "$debs" ]; then
    BASEURL=$url/deb "$here/deb/repository.sh" "$TO/deb" "$debs"/*.deb
    echo "publish: for apt, $url/deb/etcd-py.sources" >&2
fi
