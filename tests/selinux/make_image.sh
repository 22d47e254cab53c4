#!/bin/sh
# Makes the guest of `make test-night PARTS=selinux`: make_image.sh DIRECTORY. Needs root and mmdebstrap.
# It writes a kernel, its initrd and a labelled disk with Debian's policy. Our packages are installed at each run.
set -eu
guest=$1
recipe=$(sha256sum <"$0")
[ "$(cat "$guest/.complete" 2>/dev/null)" != "$recipe" ] || exit 0
rm -rf --one-file-system "$guest"
mkdir -p "$guest"
root=$guest/root
mirror=$(apt-get indextargets --format '$(SITE)' | grep -v security | head -n 1)
boot=linux-image-cloud-amd64,tiny-initramfs,systemd,systemd-sysv,dbus,procps,iproute2,netbase
selinux="selinux-policy-default,policycoreutils,policycoreutils-python-utils,selinux-utils,python3-setools"
services=python3,adduser,curl,nginx-light,haproxy
mmdebstrap --quiet --variant=apt --include="$boot,$selinux,$services" \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    bookworm "$root" "$mirror"

chroot "$root" systemctl --quiet disable nginx haproxy
# Each unit costs seconds under emulation.
chroot "$root" systemctl --quiet mask getty.target serial-getty@ttyS0.service systemd-logind.service \
    systemd-binfmt.service systemd-update-utmp.service systemd-update-utmp-runlevel.service systemd-sysusers.service \
    systemd-firstboot.service systemd-journal-flush.service systemd-random-seed.service e2scrub_reap.service \
    modprobe@.service dev-hugepages.mount sys-kernel-debug.mount sys-kernel-tracing.mount \
    apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer fstrim.timer
sed -i 's/^SELINUX=.*/SELINUX=enforcing/' "$root/etc/selinux/config"
rm "$root"/lib/systemd/system-generators/*
chroot "$root" systemd-machine-id-setup 2>/dev/null
echo guest >"$root/etc/hostname"
echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
rm -f "$root/etc/resolv.conf"

# The guest has no network: the tests type into a shell on its second serial port, in the domain of an administrator.
cat >"$root/etc/systemd/system/test-shell.service" <<'UNIT'
[Service]
ExecStart=/bin/sh -c 'stty raw -echo; echo ready; exec /bin/sh </dev/stdin 2>/dev/null'
SELinuxContext=unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023
Environment=HOME=/root LANG=C.UTF-8
StandardInput=tty
StandardOutput=tty
TTYPath=/dev/ttyS1
[Install]
WantedBy=multi-user.target
UNIT
chroot "$root" systemctl --quiet enable test-shell.service

# Rules by which a new file gets another label than its folder.
chroot "$root" semanage import --noreload <<'RULES'
fcontext -a -t cert_t '/etc/nginx/etcd-py-agent/upstreams(/.*)?'
fcontext -a -t httpd_cache_t '/var/lib/nginx/proxy(/.*)?'
RULES

kernel=$(ls "$root/lib/modules")
chroot "$root" mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk "$kernel"
cp "$root/boot/vmlinuz-$kernel" "$guest/kernel"
mv "$root/boot/initrd" "$guest/initrd"
unshare --mount-proc="$root/proc" \
    chroot "$root" setfiles -m -F -e /proc /etc/selinux/default/contexts/files/file_contexts /
mke2fs -q -t ext4 -d "$root" "$guest/disk" 3G
rm -rf --one-file-system "$root"
printf '%s\n' "$recipe" >"$guest/.complete"
