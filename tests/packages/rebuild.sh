#!/bin/sh
# rebuild.sh SRPM FOLDER: rebuilds the source RPM as mock does, into the repository FOLDER/repository. Needs root and
# mmdebstrap. rpmbuild runs as an ordinary user, in a network namespace that has no interface, on a new root file system
# with only rpmbuild and the BuildRequires. These are Debian's packages, and this machine's Rust; rpm is told their versions.
set -eu
project=$(cd "$(dirname "$0")/../.." && pwd)
srpm=$(realpath "$1")
folder=$(realpath -m "$2")
root=${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}/builder

fail() { printf 'rebuild: %s\n' "$*" >&2 && exit 1; }

inside() {
    unshare --net --mount --pid --fork --mount-proc="$root/proc" chroot "$@"
}

[ "$(id -u)" = 0 ] || fail "expected to run as root"
# Each line: a name for rpm, and the Debian package.
needed=$(rpm --query --package --requires "$srpm" | while read -r requirement; do
    case $requirement in
        'rpmlib('*) ;;
        '(python(abi) = 3.11 or '*) echo 'python(abi) python3.11' ;;
        'cargo '* | 'rust '*) ;;
        gcc) printf 'gcc gcc\nlibc6-dev libc6-dev\n' ;;
        *) fail "BuildRequires: $requirement has no Debian package in $0" ;;
    esac
done)

if [ "$(cat "$root/.complete" 2>/dev/null)" != "$needed" ]; then
    echo "rebuild: making the root file system $root" >&2
    rm -rf --one-file-system "$root"
    mkdir -p "${root%/*}"
    apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' 'Origin: Debian' | sort -u |
        mmdebstrap --quiet --variant=essential --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' \
            --include="rpm,$(echo "$needed" | cut -d' ' -f2 | paste -s -d, -)" bookworm "$root" -
    printf '%s\n' "$needed" >"$root/.complete"
fi

rm -rf --one-file-system "$root/builddir" "$root/opt/rust"
mkdir -p "$root/opt/rust"
cp -a "$(rustc --print sysroot)/bin" "$(rustc --print sysroot)/lib" "$root/opt/rust"
mkdir -p "$root/builddir/wheel"
cp "$srpm" "$root/builddir/source.src.rpm"
{
    printf 'Name: installed\nVersion: 1\nRelease: 1\nSummary: What dpkg has installed\nLicense: Apache-2.0\nBuildArch: noarch\n'
    echo "$needed" | while read -r name package; do
        version=$(dpkg-query --admindir="$root/var/lib/dpkg" --show --showformat='${Version}' "$package")
        echo "Provides: $name = $(echo "${version#*:}" | grep -oE '^[0-9]+\.[0-9]+')"
    done
    for name in cargo rust; do echo "Provides: $name = $(cargo --version | cut -d' ' -f2)"; done
    printf '%%description\nWhat dpkg has installed.\n%%files\n'
} >"$root/builddir/installed.spec"
chown -R 65534:65534 "$root/builddir"

echo "rebuild: rpmbuild --rebuild ${srpm##*/} (some minutes)" >&2
mkdir -p "$folder"
# Debian's rpm has a database for each user.
inside --userspec=65534:65534 "$root" env -i HOME=/builddir PATH=/opt/rust/bin:/usr/bin:/bin sh -ec '
    cd
    rpmbuild -bb --define "_rpmdir $HOME" installed.spec
    rpm --install --force-debian --justdb noarch/installed-1-1.noarch.rpm
    rpmbuild --rebuild --define "wheel_folder $HOME/wheel" source.src.rpm
' >"$folder/rpmbuild.log" 2>&1 || { tail -n 40 "$folder/rpmbuild.log" >&2 && fail "see $folder/rpmbuild.log"; }

rm -rf "$folder/repository"
TEST_KEY=$project/build/rpm/test-key "$project/packaging/rpm/repository.sh" "$folder/repository" "$root"/builddir/rpmbuild/RPMS/*/*.rpm
cp "$root"/builddir/wheel/*.whl "$folder/repository"
rm -rf --one-file-system "$root/builddir"
ls -l "$folder"/repository/*.rpm >&2
