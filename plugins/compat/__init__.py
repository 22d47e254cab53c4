"""Import paths of earlier releases: `etcd_agent_plugins.NAME` is the module NAME of this folder.

The package adds the folder to its `__path__`. The project's own code does not import these modules.
"""
