"""The endpoints of etcd's v2 API, and its discovery service."""
