#!/bin/sh
# Process 1 of the container: the server, which stops cleanly after SIGTERM.
set -eu
case ${1:-} in
etcd | etcd-py | */etcd | */etcd-py) shift ;;
'' | -* | verify | version) ;;
*) exec "$@" ;;
esac

# setting NAME VALUE ARGUMENT...: prints the value of the flag NAME among the arguments, or else VALUE.
setting() {
    name=$1 value=$2
    shift 2
    while [ $# -gt 0 ]; do
        case $1 in
        "-$name" | "--$name") value=${2:-} ;;
        "-$name="* | "--$name="*) value=${1#*=} ;;
        esac
        shift
    done
    printf '%s' "$value"
}

# listening FLAG PORT LISTENED ADVERTISED: prints the URL for a port that is advertised to other hosts, but has no FLAG.
# A new member has no users, so it must be told to open a port. A member with data stays reachable where it says.
listening() {
    [ -z "$3" ] || return 0
    case $4 in '' | *://localhost:* | *://127.0.0.1:*) return 0 ;; esac
    if [ ! -e "$data/format" ]; then
        echo "etcd-py: the member advertises $4, but listens only on localhost; add --$1 with https and certificates," \
            "or --$1 http://0.0.0.0:$2 if anyone who reaches that port may read and write all keys" >&2
        exit 1
    fi
    echo "http://0.0.0.0:$2"
}

data=$(setting data-dir "${ETCD_DATA_DIR:-}" "$@")
clients=$(listening listen-client-urls 2379 "$(setting listen-client-urls "${ETCD_LISTEN_CLIENT_URLS:-}" "$@")" \
    "$(setting advertise-client-urls "${ETCD_ADVERTISE_CLIENT_URLS:-}" "$@")")
peers=$(listening listen-peer-urls 2380 "$(setting listen-peer-urls "${ETCD_LISTEN_PEER_URLS:-}" "$@")" \
    "$(setting initial-advertise-peer-urls "${ETCD_INITIAL_ADVERTISE_PEER_URLS:-}" "$@")")
[ -z "$clients" ] || export ETCD_LISTEN_CLIENT_URLS="$clients"
[ -z "$peers" ] || export ETCD_LISTEN_PEER_URLS="$peers"
exec /usr/bin/etcd-py "$@"
