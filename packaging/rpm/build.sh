#!/bin/sh
# build.sh [source]: builds the RPMs and a signed repository of them, `make rpm`; or the source RPM, `make srpm`.
# Variables of the environment, with their defaults:
#   ARCH        x86_64 or aarch64, by default that of this machine; if it is set, OUTPUT is build/rpm-ARCH
#   OUTPUT      the folder for the build, build/rpm; the source RPM is in its folder srpm
#   REPOSITORY  a repository to which the packages are added; by default OUTPUT/repository, which has only this build
#   SOURCE      the source tree, this one
#   RELEASE     the release of the packages; the time of the commit, see scripts/version.py
#   BASEURL     the URL in the .repo file, file://REPOSITORY
#   SIGN_AS     a secret key of the user's GnuPG; by default a key in OUTPUT, which is only suitable for tests
#   UNOPTIMISED if set, the packages take the Rust libraries that `make test` has built, and are only suitable for tests
#               on this distribution; OUTPUT is build/rpm-unoptimised then
# This script uses the network to collect wheels and crates with known hashes. rpmbuild then needs none.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tree=$(cd "$here/../.." && pwd)
SOURCE=${SOURCE:-$tree}
OUTPUT=$(realpath -m "${OUTPUT:-$tree/build/rpm${ARCH:+-$ARCH}${UNOPTIMISED:+-unoptimised}}")
top=$OUTPUT/top
PYTHONS="3.11 3.12 3.13 3.14 3.15"
GLIBC=2.28
# The project's own wheel needs less than the wheels of its dependencies.
WHEEL_GLIBC=2.17
machine=${ARCH:-$(uname -m)}
target=$machine-unknown-linux-gnu

say() { printf 'rpm: %s\n' "$*" >&2; }

require() {
    command -v "$1" >/dev/null 2>&1 && return
    say "$1 is missing: apt-get install $2, or dnf install $3"
    exit 1
}

is_cross_build() { [ "$machine" != "$(uname -m)" ]; }

check_architecture() {
    case $machine in x86_64 | aarch64) ;; *) say "ARCH: expected x86_64 or aarch64, not $machine" && exit 2 ;; esac
    is_cross_build || return 0
    [ -z "${UNOPTIMISED:-}" ] || { say "UNOPTIMISED takes this machine's libraries, which do not run on $machine" && exit 2; }
    [ -d "$(rustc --print target-libdir --target "$target")" ] ||
        { say "Rust's library for $machine is missing: rustup target add $target" && exit 1; }
}

first_python() {
    for version in $PYTHONS; do
        if "python$version" -c '' 2>/dev/null; then command -v "python$version" && return; fi
    done
    say "expected one of Python $PYTHONS, found none" && exit 1
}

# is_current FOLDER FILE...: whether the folder was made from this content of the files; `made FOLDER` records that.
is_current() {
    mark=$1/.made-from
    shift
    wanted=$(cat "$@" | sha256sum)
    [ "$(cat "$mark" 2>/dev/null || true)" = "$wanted" ]
}

made() { printf '%s\n' "$wanted" >"$1/.made-from"; }

pip() { "$tools/bin/python" -m pip --quiet --disable-pip-version-check "$@"; }

# The build tools, pinned by hash, in a separate environment.
make_tools() {
    tools=$OUTPUT/tools
    ! is_current "$tools" "$here/build-requirements.txt" "$here/cross-requirements.txt" || return 0
    say "getting build tools"
    rm -rf "$tools"
    "$(first_python)" -m venv "$tools"
    pip install --require-hashes -r "$here/build-requirements.txt" -r "$here/cross-requirements.txt"
    made "$tools"
}

# get_wheels FOLDER ARCH: all bundled packages, for each Python; and those that build the project's own wheel.
get_wheels() {
    wheels=$1
    ! is_current "$wheels" "$here/requirements.txt" "$here/encryption-requirements.txt" "$here/build-requirements.txt" ||
        return 0
    say "getting wheels for $2"
    rm -rf "$wheels"
    pip download --no-deps --require-hashes --only-binary=:all: --dest "$wheels/build" -r "$here/build-requirements.txt"
    for version in $PYTHONS; do
        # sdnotify has no wheel, so it is built from its source, which is also pinned by hash.
        pip download --no-deps --require-hashes --only-binary=:all: --no-binary sdnotify --no-build-isolation \
            --dest "$wheels/bundled" --implementation cp --python-version "$version" --platform "manylinux2014_$2" \
            --platform "manylinux_2_17_$2" --platform "manylinux_2_28_$2" \
            -r "$here/requirements.txt" -r "$here/encryption-requirements.txt"
    done
    pip wheel --no-deps --no-index --no-build-isolation --wheel-dir "$wheels/bundled" "$wheels"/bundled/*.tar.gz
    # Python 3.15 prefers wheels for abi3t, but the same package's wheel for abi3 serves all Pythons.
    rm -f "$wheels"/bundled/*.tar.gz "$wheels"/bundled/*.abi3t-*.whl
    made "$wheels"
}

get_crates() {
    crates=$OUTPUT/crates
    ! is_current "$crates" "$SOURCE/wire/Cargo.lock" "$SOURCE/rows/Cargo.lock" || return 0
    say "getting crates"
    rm -rf "$crates"
    cargo vendor --quiet --locked --respect-source-config --versioned-dirs --manifest-path "$SOURCE/wire/Cargo.toml" \
        --sync "$SOURCE/rows/Cargo.toml" "$crates/vendor"
    # Without the bulk of the crates for Windows, which are never compiled. With a fixed time, so that cargo's cache holds.
    tar -C "$crates" --exclude='vendor/windows*/src/Windows' --exclude='vendor/windows*/lib' --mtime=2020-01-01 \
        -I 'gzip -3' -cf "$crates/crates.tar.gz" vendor
    rm -rf "$crates/vendor"
    made "$crates"
}

version_as() { "$tools/bin/python" "$SOURCE/scripts/version.py" "$1"; }

# The files of the working tree; without git, those of the unpacked source.
copy_source() {
    rm -rf "$OUTPUT/source"
    mkdir -p "$OUTPUT/source"
    if git -C "$SOURCE" rev-parse --git-dir >/dev/null 2>&1; then
        (cd "$SOURCE" && git ls-files -z --cached --others --exclude-standard |
            tar --null --ignore-failed-read -cf - -T - 2>/dev/null) | tar -C "$OUTPUT/source" -xf -
    else
        (cd "$SOURCE" && tar --exclude=./build --exclude=./.venv --exclude='./*/target' --exclude=node_modules -cf - .) |
            tar -C "$OUTPUT/source" -xf -
    fi
    version_as time >"$OUTPUT/source/packaging/commit-time"
    # console/build.sh tells by hashes whether these were built from the copy's source, and then does nothing.
    for built in console/node_modules etcd_server/transport/http/console/static; do
        [ ! -d "$tree/$built" ] || cp -a --link -T "$tree/$built" "$OUTPUT/source/$built" 2>/dev/null ||
            cp -a -T "$tree/$built" "$OUTPUT/source/$built"
    done
    "$OUTPUT/source/console/build.sh"
    find "$OUTPUT/source/console/node_modules" -mindepth 1 -maxdepth 1 ! -name '.built-*' -exec rm -rf {} +
    SOURCE=$OUTPUT/source SITE=$tree/build/site/html "$here/../site/build.sh"
    cp -a "$tree/build/site/html" "$OUTPUT/source/html"
}

# All that a source RPM contains: three archives, and a spec that needs no other file or definition.
make_sources() {
    version=$(version_as version)
    RELEASE=${RELEASE:-$(version_as release)}
    time=$(version_as time)
    rm -rf "$top"
    mkdir -p "$top/SOURCES" "$top/includes"
    pack() { tar --owner=0 --group=0 "$@"; }
    pack -C "$OUTPUT/source" --transform "s,^\.,etcd-py-$version,S" -I 'gzip -1' -cf "$top/SOURCES/etcd-py-$version.tar.gz" .
    pack -C "$OUTPUT" -cf "$top/SOURCES/etcd-py-$version-wheels.tar" wheels
    cp "$crates/crates.tar.gz" "$top/SOURCES/etcd-py-$version-crates.tar.gz"
    cp -r "$here/../retention" "$top/includes"
    "$tools/bin/python" "$here/layout.py" --bundled "$top/includes" "$OUTPUT/wheels/bundled"
    (cd "$OUTPUT/source" && "$tools/bin/python" "$here/notices.py" provides) >"$top/includes/bundled-crates.inc"
    {
        printf '%%global %s %s\n' ver "$version" rel "$RELEASE" machine "$machine" pythons "$PYTHONS" \
            rust_version "$RUST_VERSION" day "$(date -u -d "@${time:-$(date +%s)}" '+%a %b %d %Y')"
        (cd "$top/includes" && sed 's,^%include %{_sourcedir}/\(.*\),cat \1,e' "$here/etcd-py.spec")
    } >"$top/etcd-py.spec"
}

# --nodeps: the tools of this machine need not come from RPMs.
run_rpmbuild() {
    rpmbuild --nodeps --target "$machine" --define "_topdir $top" "$@" "$top/etcd-py.spec" >"$OUTPUT/rpmbuild.log" 2>&1 && return
    tail -n 40 "$OUTPUT/rpmbuild.log" >&2
    say "rpmbuild has failed; its whole output is in $OUTPUT/rpmbuild.log"
    exit 1
}

build_source_package() {
    rm -rf "$OUTPUT/srpm"
    run_rpmbuild -bs --define "_srcrpmdir $OUTPUT/srpm" --define "_source_payload w1.gzdio"
    ls -l "$OUTPUT"/srpm/*.src.rpm >&2
}

# Unlike a rebuild of the source RPM, which is for the distribution that does it, these packages are for all: zig links
# the Rust libraries against the symbols of an old glibc.
link_with_zig() {
    printf '#!/bin/sh\nPATH="%s/bin:$PATH" exec cargo-zigbuild zig cc -- -target %s-linux-gnu.%s "$@"\n' \
        "$tools" "$machine" "$WHEEL_GLIBC" >"$OUTPUT/linker"
    chmod 755 "$OUTPUT/linker"
    export "CARGO_TARGET_$(printf '%s' "$machine" | tr '[:lower:]' '[:upper:]')_UNKNOWN_LINUX_GNU_LINKER=$OUTPUT/linker"
    export CARGO_TARGET_DIR="$OUTPUT/target" CARGO_BUILD_TARGET="$target"
}

# zig also compiles the crates' C code. The programs that write the manual pages run here, so they need this machine's
# extension modules.
prepare_cross_build() {
    export "CC_${machine}_unknown_linux_gnu=$OUTPUT/linker" _PYTHON_HOST_PLATFORM="linux-$machine"
    get_wheels "$OUTPUT/host/wheels" "$(uname -m)"
    "$tools/bin/python" "$here/layout.py" "$OUTPUT/host/private" "$OUTPUT/host/lists" "$OUTPUT/host/wheels/bundled"
}

build_packages() {
    if [ -n "${UNOPTIMISED:-}" ]; then
        say "building packages $version-$RELEASE for tests, with the libraries of the working tree"
        export ETCD_PY_LIBRARIES_FROM="$tree"
        set -- --define "_binary_payload w1.zstdio"
    else
        say "building packages $version-$RELEASE for glibc $GLIBC (some minutes the first time)"
        link_with_zig
        set -- --define "_binary_payload w6.zstdio" --define "max_glibc $GLIBC"
    fi
    if is_cross_build; then
        prepare_cross_build
        set -- "$@" --define "host_modules $OUTPUT/host/private/site-packages"
    fi
    rm -rf "$OUTPUT/own"
    mkdir "$OUTPUT/own"
    run_rpmbuild -bb "$@" --define "wheel_folder $OUTPUT/own" \
        --define "_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm"
    grep '^check_glibc' "$OUTPUT/rpmbuild.log" >&2 || true
}

# The repository, signed for dnf and yum; and the wheel, for pip.
make_repository() {
    repository=${REPOSITORY:-$OUTPUT/repository}
    [ -n "${REPOSITORY:-}" ] || rm -rf "$repository"
    TEST_KEY=$OUTPUT/test-key "$here/repository.sh" "$repository" "$top"/RPMS/*.rpm
    mv "$OUTPUT"/own/*.whl "$repository"
    ls -l "$repository"/*.rpm >&2
}

require rpmbuild rpm rpm-build
if [ "${1:-}" != source ]; then
    require rpmsign rpm rpm-sign
    require createrepo_c createrepo-c createrepo_c
    require gpg gnupg gnupg2
    require readelf binutils binutils
fi
cd "$tree" && . scripts/toolchains.sh && cd "$OLDPWD"
if ! has_rust || ! has_node; then
    say "expected Rust $RUST_VERSION and Node.js 26, or newer; run: scripts/setup.sh rpm"
    exit 1
fi
check_architecture
export LC_ALL=C.UTF-8
mkdir -p "$OUTPUT"
make_tools
get_wheels "$OUTPUT/wheels" "$machine"
get_crates
copy_source
make_sources
if [ "${1:-}" = source ]; then
    build_source_package
else
    build_packages
    make_repository
fi
