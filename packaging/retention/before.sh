# shellcheck shell=sh
# Before the files of the package etcd-py are unpacked. The packaged settings compact the history, and they replace a file
# that nobody has changed. An installation that kept all its history must go on doing so: mark its files for after.sh.
settings="${DPKG_ROOT:-}/etc/etcd-py"
if [ -e "$settings/etcd-py.conf" ] || [ -n "$(ls -A "${DPKG_ROOT:-}/var/lib/etcd-py" 2>/dev/null)" ]; then
    mkdir -p "$settings"
    for file in etcd-py.conf etcd-py.toml; do
        grep -Eqs '^(ETCD_AUTO_COMPACTION_RETENTION=|auto-compaction-retention *=)' "$settings/$file" ||
            : >"$settings/.$file.had-no-retention"
        grep -Eqs '^(ETCD_COMPACT_NEAR_QUOTA=|compact-near-quota *=)' "$settings/$file" ||
            : >"$settings/.$file.had-no-early-compaction"
    done
fi
