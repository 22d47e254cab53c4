#!/bin/sh
# setup.sh [setup|demo|test|test-all|packages]: installs and builds the requirements of that task in .venv; a second run does
# nothing. Python packages have the versions and hashes of packaging/rpm/*requirements.txt, those of the RPMs.
# System packages are installed with apt-get or dnf if the user may do so; otherwise it prints their names.
set -eu
cd "$(dirname "$0")/.."

say() { printf '%s\n' "$*" >&2; }

# tool, Debian package, EL package, and the task that needs it: setup (the README's tour), demo, test, test-all
# (which includes test), packages; * is all
needs='cc gcc gcc *
curl curl curl setup,test
git git git test
etcdctl etcd-client etcd setup,test-all
nginx nginx nginx demo,test
ngx_stream_module.so libnginx-mod-stream nginx-mod-stream test-all
haproxy haproxy haproxy test-all
psql postgresql postgresql-server test-all
pgbouncer pgbouncer pgbouncer test-all
dnsmasq dnsmasq-base dnsmasq test-all
my_print_defaults mariadb-client-core mariadb test-all
keepalived keepalived keepalived test-all
logrotate logrotate logrotate test-all
rsyslogd rsyslog rsyslog test-all
unbound unbound unbound test-all
nsd-checkzone nsd nsd test-all
redis-server redis-server redis test-all
ruby ruby ruby test-all
php php-cli php-cli test-all
etcd etcd-server etcd test-all,packages
strace strace strace test-all
ip iproute2 iproute test-all
tc iproute2 iproute-tc test-all
nft nftables nftables test-all
promtool prometheus golang-github-prometheus test-all
chromium chromium chromium test-all,packages
certutil libnss3-tools nss-tools test-all,packages
apt-ftparchive apt-utils apt-utils packages
rpmbuild rpm rpm-build packages
createrepo_c createrepo-c createrepo_c packages
gpg gnupg gnupg2 packages
rpmlint rpmlint rpmlint packages
systemd-nspawn systemd-container systemd-container packages
mmdebstrap mmdebstrap mmdebstrap packages'

purpose=${1:-setup}
case $purpose in
    setup | demo | test | test-all | packages) ;;
    *) say "setup: expected setup, demo, test, test-all or packages, not $purpose"; exit 2 ;;
esac

missing() {
    printf '%s\n' "$needs" | while read -r tool debian el purposes; do
        case ",$purposes," in *",$purpose,"* | *",${purpose%-all},"* | ",*,") ;; *) continue ;; esac
        if [ -e "/usr/lib/nginx/modules/$tool" ] || [ -e "/usr/lib64/nginx/modules/$tool" ]; then continue; fi
        # Debian has some of them in /usr/sbin, which is not in every user's PATH.
        PATH="$PATH:/usr/sbin:/sbin" command -v "$tool" >/dev/null 2>&1 || printf '%s %s %s\n' "$tool" "$debian" "$el"
    done
    [ -n "$(cargo_path)" ] || printf 'cargo cargo cargo\n'
    [ -n "$(python_path)" ] || printf 'python3.11 python3-venv python3.11\n'
}

cargo_path() {
    if command -v cargo >/dev/null 2>&1; then command -v cargo
    elif [ -x "$HOME/.cargo/bin/cargo" ]; then printf '%s\n' "$HOME/.cargo/bin/cargo"
    fi
}

# The system's own interpreter comes first: the packages run on it, and distributions build it with profile-guided
# optimisation.
python_path() {
    for candidate in /usr/bin/python3 python3 python3.11 python3.12 python3.13 python3.14; do
        if command -v "$candidate" >/dev/null 2>&1 &&
            "$candidate" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
            command -v "$candidate"
            return
        fi
    done
}

install_missing() {
    lacking=$(missing)
    [ -n "$lacking" ] || return 0
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null 2>&1; then
        packages=$(printf '%s\n' "$lacking" | awk '{print $2}' | sort -u | tr '\n' ' ')
        say "setup: installing $packages(apt-get)"
        export DEBIAN_FRONTEND=noninteractive
        apt-get update -qq >/dev/null
        # The packages must not start their daemons, because the tests start what they need.
        policy=/usr/sbin/policy-rc.d
        if [ ! -e "$policy" ]; then
            printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod 755 "$policy" && trap 'rm -f "$policy"' EXIT
        fi
        # shellcheck disable=SC2086
        apt-get install -y -qq --no-install-recommends $packages >/dev/null
    elif [ "$(id -u)" = 0 ] && command -v dnf >/dev/null 2>&1; then
        packages=$(printf '%s\n' "$lacking" | awk '{print $3}' | sort -u | tr '\n' ' ')
        say "setup: installing $packages(dnf)"
        # shellcheck disable=SC2086
        dnf install -y -q $packages >/dev/null || true
    fi
    lacking=$(missing)
    [ -n "$lacking" ] || return 0
    say "setup: these commands are missing, and this user may not install them:"
    printf '%s\n' "$lacking" | while read -r tool debian el; do
        say "  $tool    (apt-get install $debian, or dnf install $el)"
    done
    # These are needed for all builds.
    if printf '%s\n' "$lacking" | grep -Eq '^(cc|cargo|python3.11) '; then exit 1; fi
}

# A hash of the inputs shows whether the installation is up to date. Packages for tests are installed only on request.
fingerprint() {
    {
        cat pyproject.toml wire/Cargo.* rows/Cargo.* packaging/rpm/*requirements.txt
        find wire/src rows/src -name '*.rs' -print0 | sort -z | xargs -0 cat
        pwd
    } | sha256sum | cut -d' ' -f1
}

install() { .venv/bin/python -m pip install --quiet --disable-pip-version-check "$@"; }

# Where PYTHONDONTWRITEBYTECODE is set, each start of a program would compile its modules, which doubles its time.
compile() { .venv/bin/python -m compileall -qq etcd_server etcd_client etcd_agent plugins || true; }

install_missing
# Only the tests cannot do without the console.
console/build.sh || case $purpose in test* | packages) exit 1 ;; *) say "setup: continuing without the console" ;; esac
cargo=$(cargo_path)
PATH="$(dirname "$cargo"):$PATH"
export PATH
wanted=$(fingerprint)
made=$(cat .venv/.etcd-py-setup 2>/dev/null || true)
tests=
case "$purpose $made" in test* | packages* | *" $wanted tests") tests=' tests' ;; esac
if [ "$made" = "$wanted$tests" ] && [ -x .venv/bin/etcd-py ]; then compile; exit 0; fi
[ -x .venv/bin/python ] || "$(python_path)" -m venv .venv
say "setup: installing Python packages and building the Rust crates (a few minutes the first time)"
locks=packaging/rpm
install --require-hashes -r $locks/build-requirements.txt
# Without isolation, packages from source are built with the pinned tools that were just installed.
install --require-hashes --no-build-isolation -r $locks/requirements.txt ${tests:+-r $locks/test-requirements.txt}
# The tests of encrypted data use this copy of apsw in a folder of its own.
[ -z "$tests" ] || install --require-hashes --upgrade --target .venv/encryption -r $locks/encryption-requirements.txt
case $made in
    "$wanted"*) ;; # only packages for tests were missing
    *) install --no-deps --no-build-isolation --editable . ;;
esac
for command in etcd-py etcd-py-agent etcd-pyctl etcd-pyutl; do
    [ -x ".venv/bin/$command" ] || { say "setup: .venv/bin/$command was not installed"; exit 1; }
done
compile
printf '%s\n' "$wanted$tests" >.venv/.etcd-py-setup
say "setup: done"
