"""The internal prefixes that the server needs too. Importing the client would slow a member's start.

`etcd_client.internal_keys` has the whole list.
"""

PROPOSALS = "/_proposals"
"""Changes that wait for approval."""
DELETIONS = "/_agents/deletions"
"""The permits by which writers tell the hosts that a deletion of many keys is meant."""
