#!/bin/sh
# make_layer.sh BASE LAYER PYTHON: the layer of make_services.sh with podman, Docker and the compose programs. Needs root and micromamba.
# A booted machine has no keyrings, may not raise its limits, and its disk is an overlay. Both engines are set up to need none of that.
set -eu
layer=$2
"$(dirname "$0")/../make_services.sh" "$1" "$layer" podman crun catatonit docker.io docker-compose python3-psycopg2 \
    golang-github-containernetworking-plugin-dnsname
mkdir -p "$layer/etc/systemd/system" "$layer/etc/docker" "$layer/usr/libexec/docker/cli-plugins"
# A test that needs Docker's daemon unmasks the first three.
for unit in docker.service docker.socket containerd.service podman-auto-update.service podman-auto-update.timer; do
    ln -sf /dev/null "$layer/etc/systemd/system/$unit"
done
rm -f "$layer"/etc/cni/net.d/87-*
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers/storage"\ngraphroot = "/var/lib/containers/storage"\n' \
    >"$layer/etc/containers/storage.conf"
printf '[containers]\ncgroups = "disabled"\nnetns = "host"\ndefault_sysctls = []\nkeyring = false\n%s\n' \
    'default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]' >"$layer/etc/containers/containers.conf"
cat >"$layer/usr/bin/crun-without-cgroups" <<'END'
#!/bin/sh
for word; do
    shift
    set -- "$@" "$word"
    [ "$word" != create ] || { set -- "$@" --no-new-keyring && sed -i 's/"resources":/"unused":/' config.json; }
done
exec crun --cgroup-manager=disabled "$@"
END
chmod 755 "$layer/usr/bin/crun-without-cgroups"
echo '{"storage-driver": "vfs", "default-runtime": "plain", "runtimes": {"plain": {"path": "/usr/bin/crun-without-cgroups"}}}' \
    >"$layer/etc/docker/daemon.json"
# Without this file, the engines would give public servers to their containers.
rm -f "$layer/etc/resolv.conf"
echo 'nameserver 10.0.0.1' >"$layer/etc/resolv.conf"
# Bridges need the settings of the machine's own network namespace.
mkdir -p "$layer/etc/systemd/system/sysinit.target.wants"
printf '[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=%s\nExecStart=%s\n' \
    'mount --bind /proc/sys/net /proc/sys/net' 'mount -o remount,bind,rw /proc/sys/net' >"$layer/etc/systemd/system/bridges.service"
ln -sf ../bridges.service "$layer/etc/systemd/system/sysinit.target.wants/"

# `docker compose` is today's, and Debian's `docker-compose` is 1.29.
if [ ! -x "$layer/usr/libexec/docker/cli-plugins/docker-compose" ]; then
    micromamba create --quiet --yes --prefix "$layer.compose" --channel conda-forge docker-compose=5.5.1
    cp "$layer.compose/bin/docker-compose" "$layer/usr/libexec/docker/cli-plugins/"
    rm -r "$layer.compose"
fi
for version in 1.0.6 1.3.0 1.5.0; do
    folder=/opt/podman-compose-$version
    [ -d "$layer$folder" ] || "$3" -m pip install --quiet --disable-pip-version-check --root-user-action ignore \
        --no-deps --target "$layer$folder" "podman-compose==$version"
    printf '#!/bin/sh\nPYTHONPATH=%s exec python3 -m podman_compose "$@"\n' "$folder" >"$layer/usr/bin/podman-compose-$version"
    chmod 755 "$layer/usr/bin/podman-compose-$version"
done
ln -sf podman-compose-1.5.0 "$layer/usr/bin/podman-compose"
