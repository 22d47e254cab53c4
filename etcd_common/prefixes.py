"""The internal prefixes that the server needs too. Importing the client would slow a member's start.

`etcd_client.internal_keys` has the whole list.
"""

PROPOSALS = "/_proposals"
"""Changes that wait for approval."""
DELETIONS = "/_agents/deletions"
"""The permits by which writers tell the hosts that a deletion of many keys is meant."""
RETRIES = "/_agents/retries"
"""The requests by which writers send stopped writes out again."""
STATEMENTS = (DELETIONS, RETRIES)
"""What a writer tells the hosts with a write. Who may write a prefix may write these, followed by it."""
