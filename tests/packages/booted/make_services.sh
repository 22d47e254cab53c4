#!/bin/sh
# make_services.sh BASE LAYER [PACKAGE ...]: installs the services of the plugins that BASE lacks, and these packages,
# as a layer for an overlay. Needs root.
set -eu
base=$1
layer=$2
shift 2
recipe=$({ cat "$0" "$base/.complete" && echo "$*"; } | sha256sum)
[ "$(cat "$layer/.complete" 2>/dev/null)" != "$recipe" ] || exit 0
rm -rf --one-file-system "$layer" "$layer.work"
mkdir -p "$layer" "$layer.work/work" "$layer.work/root"
# The mounts end with their namespace, also after an error.
unshare --mount sh -eu -s "$base" "$layer" "$@" <<'INSIDE'
root=$2.work/root
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2,workdir=$2.work/work" "$root"
shift 2
mount --bind /dev "$root/dev"
mount -t proc proc "$root/proc"
mkdir -p "$root/tmp/packages/partial"
apt-get -qq install --download-only --no-install-recommends -o Dir::State::status="$root/var/lib/dpkg/status" \
    -o Dir::Cache="$root/tmp" -o Dir::Cache::archives="$root/tmp/packages" -o APT::Sandbox::User=root \
    haproxy keepalived rsyslog logrotate unbound dns-root-data ldnsutils "$@" </dev/null
DEBIAN_FRONTEND=noninteractive chroot "$root" dpkg --install --recursive /tmp/packages </dev/null >/dev/null
chroot "$root" systemctl --quiet disable haproxy keepalived rsyslog logrotate.timer unbound </dev/null
rm -r "$root"/tmp/*
INSIDE
rm -r "$layer.work"
printf '%s\n' "$recipe" >"$layer/.complete"
