#!/bin/sh
# Process 1 of the sidecar: joins at its first start, and runs the agent with the arguments, by default `run`.
# /data has the login, the name and the state. Without that volume, each new container is a new host.
set -eu
config=/data/agent.toml
invitation=/run/secrets/etcd-py-invitation
if [ ! -e /data/joined ]; then
    if [ ! -f $invitation ]; then
        echo "$invitation: expected the output of: etcd-pyctl invite agent NAME --shared --group GROUP" >&2
        exit 1
    fi
    printf '%s\n' 'confdir = "/etc/etcd-py-agent"' 'state_dir = "/data/state"' 'runtime_dir = "/data/run"' \
        '[host]' "id = \"$(cat /proc/sys/kernel/hostname)\"" '[report]' 'ephemeral = true' 'ttl = "30s"' >$config
    etcd-py-agent --config $config join $invitation
    : >/data/joined
fi
for key in /run/secrets/etcd-py-key*; do
    [ ! -f "$key" ] || etcd-py-agent --config $config secret add "$key"
done
[ $# -gt 0 ] || set -- run
exec etcd-py-agent --config $config "$@"
