"""What the programs share about hosts and their groups. No part of the public API.

    setup/      profiles, invitations and changes of the host, for ``setup``, ``invite`` and ``join``
    commands/   ``fleet`` and ``rollout``, for both programs
    views/      lines and JSON documents for commands to print
    operator/   what people see of a rollout group, and what they can do with it
    state/      a group's records in memory, and the values of its last good state
    protocol/   keys, records and codes; no I/O

Imports go down this list. etcd_agent/rollout/DESIGN.md explains the terms.
"""
