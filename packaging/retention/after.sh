# shellcheck shell=sh
# After the files of the package etcd-py are in place: turn off each setting that before.sh has marked.
# comment_out takes the name of the mark, and the pattern of the packaged line.
settings="${DPKG_ROOT:-}/etc/etcd-py"
comment_out() {
    for file in etcd-py.conf etcd-py.toml; do
        if [ -e "$settings/.$file.$1" ]; then
            if grep -Eqs "$2" "$settings/$file"; then sed -i -E "s/$2/#&/" "$settings/$file"; fi
            rm "$settings/.$file.$1"
        fi
    done
}
comment_out had-no-retention '^(ETCD_AUTO_COMPACTION_RETENTION=|auto-compaction-retention = )"720h"$'
comment_out had-no-early-compaction '^(ETCD_COMPACT_NEAR_QUOTA="true"|compact-near-quota = true)$'
