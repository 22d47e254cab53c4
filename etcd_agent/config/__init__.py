"""Reads agent.toml, resource files and service files."""

DEFAULT_PATH = "/etc/etcd-py-agent/agent.toml"
