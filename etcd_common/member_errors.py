"""What identifies the errors that a member of etcd-py reports about itself.

etcd's API has only texts for them, in `StatusResponse.errors`. So these phrases are part of the protocol, as
etcd's own are: clients of all releases look for them, and only the words around them may change.
"""

DISK_FULL = "no space left on device"
LOST_WRITES = "lost committed writes"
RUNS_ALONE = "runs as a cluster of its own"
