#!/bin/sh
# install.sh REPOSITORY: installs the RPMs on this EL system with dnf, uses them, and removes them. It changes the system,
# so it is for a container or a test machine. It needs no running systemd.
set -eu
repository=$(realpath "$1")
fail() { printf 'test-install: %s\n' "$*" >&2 && exit 1; }
command -v dnf >/dev/null || fail "expected a system with dnf"
! rpm --query --quiet etcd-py-libs || fail "etcd-py is installed here already; use a new container"
set -x
sed "s,^baseurl=.*,baseurl=file://$repository,; s,^gpgkey=.*,gpgkey=file://$repository/RPM-GPG-KEY-etcd-py," \
    "$repository/etcd-py.repo" >/etc/yum.repos.d/etcd-py.repo
dnf -y install etcd-py etcd-py-agent etcd-py-encryption

work=$(mktemp -d)
cd "$work"
(umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >data.key)
client=http://127.0.0.1:23790
etcd-py --data-dir data --data-key-file data.key --listen-client-urls $client --advertise-client-urls $client \
    --listen-peer-urls http://127.0.0.1:23800 &
server=$!
trap 'kill $server 2>/dev/null || true; rm -rf "$work"' EXIT
etcd-pyctl --endpoints $client --dial-timeout 60s --command-timeout 60s put /motd hello

mkdir conf.d templates
printf 'nodes = ["%s"]\nstate_dir = "%s/state"\nruntime_dir = "%s/run"\n' $client "$work" "$work" >agent.toml
printf '[resource]\nkeys = ["/motd"]\n[[template]]\nsrc = "motd.j2"\ndest = "%s/motd"\n' "$work" >conf.d/motd.toml
echo '{{ getv("/motd") }}' >templates/motd.j2
etcd-py-agent --config "$work/agent.toml" once
[ "$(cat motd)" = hello ]

etcd-pyctl --endpoints $client snapshot save saved.db
etcd-pyutl snapshot status saved.db
kill $server
wait $server
etcd-py verify data --data-key-file data.key

python=$(/usr/lib/etcd-py/select-python --show)
ls "/usr/lib/etcd-py/site-packages/etcd_agent/__pycache__/__init__.cpython-3${python#3.}.pyc"
dnf -y remove etcd-py-libs
rm /etc/yum.repos.d/etcd-py.repo
[ ! -e /usr/lib/etcd-py ]
