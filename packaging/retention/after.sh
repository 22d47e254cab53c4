# shellcheck shell=sh
# After the files of the package etcd-py are in place: turn the retention off in each file that before.sh has marked.
settings="${DPKG_ROOT:-}/etc/etcd-py"
packaged='^(ETCD_AUTO_COMPACTION_RETENTION=|auto-compaction-retention = )"720h"$'
for file in etcd-py.conf etcd-py.toml; do
    if [ -e "$settings/.$file.had-no-retention" ]; then
        if grep -Eqs "$packaged" "$settings/$file"; then sed -i -E "s/$packaged/#&/" "$settings/$file"; fi
        rm "$settings/.$file.had-no-retention"
    fi
done
