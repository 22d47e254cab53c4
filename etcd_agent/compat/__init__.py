"""Import paths of earlier releases: `etcd_agent.NAME` is the module NAME of this folder.

`etcd_agent` adds the folder to its `__path__`, so nothing here is loaded unless a program asks for it. The
modules only forward to the present ones, and the project's own code does not import them.
"""
