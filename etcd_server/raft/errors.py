"""The errors of the raft core.

    RaftError
    ├── Dropped                the request was not accepted and has no effect; it can be tried again later
    │   ├── ProposalDropped    no leader, a transfer of leadership, or too many uncommitted bytes
    │   └── ReadDropped        no leader
    ├── Implausible            a message that violates the protocol
    │   └── EntriesLost        ... as it would if a disk had lost entries: LogSetBack, LeaderLacksCommitted
    └── LogGap                 log, hard state and applied index do not fit together at the start

Any other failure is a bug of etcd-py: an assertion fails and the process ends.
"""


class RaftError(Exception):
    """Base class of the errors of this package."""


class Dropped(RaftError):
    """The request was not accepted and has no effect."""


class ProposalDropped(Dropped):
    """The proposal was not accepted: it will never be committed."""


class ReadDropped(Dropped):
    """The read was not accepted: there will be no read state for it."""


class Implausible(RaftError):
    """A message violates the protocol (`rules.py`). It has changed nothing."""


class EntriesLost(Implausible):
    """If the message is genuine, a disk has lost entries that it had confirmed."""


class LogSetBack(EntriesLost):
    """The leader knows of entries that this member has confirmed, and that its log does not have."""


class LeaderLacksCommitted(EntriesLost):
    """The leader's log contradicts entries that are committed here."""


class LogGap(RaftError):
    """Entries are missing between the applied state and the log."""
