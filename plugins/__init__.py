"""The first-party plugins, installed as `etcd_agent_plugins`."""
