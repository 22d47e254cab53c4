"""The first-party plugins, installed as `etcd_agent_plugins`."""

__path__.append(f"{__path__[0]}/compat")
