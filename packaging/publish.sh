#!/bin/sh
# Adds the packages that `make rpm` and `make deb` have built to repositories that keep earlier builds: `make publish`.
#   TO       the folder that a web server serves; it gets the repositories rpm/ and deb/
#   BASEURL  the URL of that folder
#   SIGN_AS  a secret key of the user's GnuPG
#   RPMS     the folder of the RPMs, by default build/rpm/repository
#   DEBS     the folder of the Debian packages, by default build/deb/repository if that exists
#   ARCH     takes the folders of `make deb ARCH=...` as these defaults
# With `none` for RPMS or DEBS nothing is added, and that repository is only indexed and signed again.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
if [ -z "${TO:-}" ] || [ -z "${BASEURL:-}" ] || [ -z "${SIGN_AS:-}" ]; then
    echo "publish: expected make publish TO=FOLDER BASEURL=URL SIGN_AS=KEY; see docs/how-to/install.md" >&2
    exit 2
fi
if ! printf '%s\n' "$BASEURL" | grep -Eqx '(https?|ftp|file)://[^[:space:]]+'; then
    echo "publish: BASEURL: expected a URL such as https://packages.example.com/etcd-py, not $BASEURL" >&2
    exit 1
fi
url=${BASEURL%/}
# Some shells do not expand the ~ in make's argument TO=~/www.
expanded() { case $1 in \~/*) printf '%s\n' "$HOME/${1#??}" ;; *) printf '%s\n' "$1" ;; esac; }
to=$(expanded "$TO")
rpms=$(expanded "${RPMS:-$here/../build/rpm${ARCH:+-$ARCH}/repository}")
debs=$(expanded "${DEBS:-$here/../build/deb${ARCH:+-$ARCH}/repository}")
[ -n "${DEBS:-}" ] || [ -d "$debs" ] || debs=none

# update rpm|deb FOLDER: adds the packages of the folder to that repository.
update() {
    if [ "$2" != none ]; then
        BASEURL=$url/$1 "$here/$1/repository.sh" "$to/$1" "$2"/*."$1"
    elif [ -d "$to/$1" ]; then
        BASEURL=$url/$1 "$here/$1/repository.sh" "$to/$1"
    fi
}

if [ "$rpms $debs" = "none none" ] && [ ! -d "$to/rpm" ] && [ ! -d "$to/deb" ]; then
    echo "publish: $to has no repository, and no packages are to be added" >&2
    exit 1
fi
# The indexers would sign for a damaged package, or leave it out, and succeed.
for package in "$to"/rpm/*.rpm "$to"/deb/*.deb; do
    [ -e "$package" ] || continue
    case $package in
        *.rpm) rpm --checksig --nosignature "$package" ;;
        *) dpkg-deb --fsys-tarfile "$package" ;;
    esac >/dev/null && continue
    echo "publish: $package is damaged; restore it from a backup or delete it, and publish again" >&2
    exit 1
done
# So that a refusal of the Debian packages does not come after the RPMs are published.
(export CHECK_ONLY=1 && update deb "$debs")
update rpm "$rpms"
update deb "$debs"
[ ! -d "$to/rpm" ] || echo "publish: for yum, $url/rpm/etcd-py.repo" >&2
[ ! -d "$to/deb" ] || echo "publish: for apt, $url/deb/etcd-py.sources" >&2
