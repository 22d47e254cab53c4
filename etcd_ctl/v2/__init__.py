"""The commands of etcdctl's v2 mode (`ETCDCTL_API=2`)."""
