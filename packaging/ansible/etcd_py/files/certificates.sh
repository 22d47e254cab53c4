#!/bin/sh
# certificates.sh FOLDER DAYS "NAME=ADDRESS..." "AGENT...": creates the certificates that are missing in FOLDER, and renews
# those that end within DAYS. Prints "changed" if it has written any.
set -euf
folder=$1 days=$2 members=$3 agents=$4
umask 077
mkdir -p "$folder"
cd "$folder"
state() { find . -name '*.crt' -exec cksum {} + | sort; }
before=$(state)

# `cert cluster` issues all certificates again, so it runs only for other members.
if [ "$(cat members.txt 2>/dev/null)" != "$members" ]; then
    # shellcheck disable=SC2046,SC2086
    etcd-pyctl cert cluster $(printf -- '--member %s ' $members) >&2
    printf '%s\n' "$members" >members.txt
fi
for agent in $agents; do
    [ -e "$agent/agent.crt" ] || etcd-pyctl cert client --name "$agent/agent" >&2
done
# The folders of the members have copies of the CAs, which the role does not use.
find . -name '*.crt' ! -path './*/ca.crt' ! -path './*/peer-ca.crt' -exec etcd-pyctl cert renew --within "$days" {} + >&2

[ "$(state)" = "$before" ] || echo changed
