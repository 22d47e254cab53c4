"""Import paths of earlier releases: `etcd_agent.apply.NAME` is the module NAME of this folder."""
