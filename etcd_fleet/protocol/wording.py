"""The sentences that the console shows in its user's language, each with a code and values. Pure.

A command prints a `Phrase` like any text. console/src/phrases.json has the Chinese sentence of each code.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, unique

_MOST_NAMES = 5


class Phrase(str):
    """An English message that also carries its code and its values, so that the console can translate it."""

    code: Wording
    values: Mapping[str, object]


@unique
class Wording(Enum):
    """The templates of translatable messages. A member's name is the message's code.

    Call a member with the values to get a `Phrase`. A list among them is joined by commas.
    """

    def __call__(self, **values: object) -> Phrase:
        texts = {
            name: ", ".join(value) if isinstance(value, list | tuple) else value
            for name, value in values.items()
        }
        phrase = Phrase(self.value.format(**texts))
        phrase.code, phrase.values = self, values
        return phrase

    # The findings of `doctor`
    NO_QUORUM = "the cluster has no quorum: it refuses reads and writes"
    MEMBER_REPORTS = "{name} reports: {error}"
    CUT_OFF = "{name} is cut off from the leader"
    NO_ANSWER = "{name} does not answer ({error})"
    DISK_FULL = "the disk of {name} is full: it refuses writes"
    LAG = "{name} is {count} entries behind"
    LEARNER = "{name} is a learner, and has no vote"
    NOT_SERVING = "{name} runs, but does not serve ({error})"
    FORCED = "{name} runs with --force-new-cluster, so its next start removes all other members"
    VERSIONS = "the versions differ: {versions}"
    NO_MAJORITY = "the keys of {names} differ, and no majority agrees"
    OTHER_HASH = "the keys of {name} differ from those of other members"
    ALARM = "the alarm {name} refuses writes"
    QUOTA = "{name} uses {used} of its quota of {quota}"
    EARLY_COMPACTION = "{name} has deleted history early to stay within its quota"
    UNCOMPACTED = "the history has over {count} revisions, and is not compacted"
    SLOW_DISK = "{name}: {slow} of {syncs} syncs of the log took over {limit} s"
    NO_DESCRIPTORS = "{name} turns new clients away: it has too few file descriptors"
    FEW_DESCRIPTORS = "{name} uses {used} of its {limit} file descriptors"
    OF_MEMBER = "{name}: {error}"
    ARCHIVE_FAILS = "{name} cannot write its archive"
    ARCHIVE_LAGS = "the archive of {name} is {n} minutes behind"
    BACKUP_JOB_FAILED = "the daily backup job of {name} has failed"
    NO_BASE_COPY = "the daily backup job of {name} has made no base copy for {n} days"
    NO_BACKUP = "there is no archive, and no snapshot since the members' start"
    OLD_SNAPSHOT = "the last snapshot is {n} hours old"
    PLAIN_DATA = "the data of {names} are not encrypted, unlike those of other members"
    KEY_FILE_CHANGED = "a key file of {name} has changed: after a restart, it cannot read what it has written"
    PLAIN_ARCHIVE = "the data of {name} are encrypted, but its archive is not"
    OPEN_ACCESS = "authentication is off: whoever reaches a member may read and change everything"
    AGENTS_ABSENT = "{count} of {total} agents are stopped, cut off or locked out: {names}"
    ON_HOST = "{name} on {host}"
    FAILED = "failed or rolled back: {names}"
    FAILING = "the service fails during a change: {names}"
    RELOAD_REFUSED = "these agents have refused their new configuration or templates: {names}"
    SHARED_ID = "two agents have the same id, and hide each other's reports: {names}"
    WAITS_FOR_PROBE = "{names}: {error}"
    LACKS_KEY_PAIR = "{key} cannot be opened without the key pair {pair} on {names}"
    CRASHING = "the service has failed or keeps crashing: {names}"
    HELD = "{problem}"
    AGENT_CERTIFICATE = "a certificate of these agents expires within {n} days: {names}"
    SERVED_EXPIRED = "a served certificate has expired: {names}"
    SERVED_OVERDUE = "a served certificate was not renewed (days left: {n}): {names}"
    OLD_AGENTS = "these hosts of {group} have an agent of an earlier release: {names}"
    GROUP_HALTED = "the group {group} is halted: {error}"
    ROLLOUT_STOPPED = "the rollout of {name} in {group} is {state}: {reason}"
    CLOCK_AHEAD = "the clock of {name} is {n} s ahead of the others"
    CLOCK_BEHIND = "the clock of {name} is {n} s behind the others"
    CERTIFICATE_EXPIRES = "{name}: {file} expires in {n} days"
    CERTIFICATE_EXPIRED = "{name}: {file} has expired"
    OVERRULED = (
        "the hosts of {group} disagree on the rollout settings of {name}; these are overruled: {names}"
    )
    OTHER_TEMPLATES = "in {group}, these hosts have other templates for {name}: {names}"

    # Parts of sentences, and what only the console says
    NAMES = "{names}"
    FIRST_NAMES = "{names} and {count} more"
    OTHER_KEYS = "other keys"
    BEHIND = "Not up to date: {hosts}"
    NO_CANARY = "The group {name} has no canary."
    UNTESTED = "Neither a probe nor a health check protects {names}."
    UNREACHABLE = "{name}, which this browser cannot reach"
    METRICS = "the metrics of {name}"
    FLEET = "agents and rollouts"
    REPLACED = "A newer change has replaced this rollout. Review it first."
    NO_STATE_BEFORE = "The group has no record of the state before this rollout."
    KEYS_CHANGED = "Changed since the comparison: {keys}."
    COMPACTED = "This change has been compacted."
    STOPPED_VALUE = "{key} would get back a value that was rolled back or undone. Write a value that works."
    UNKNOWN_PLACEHOLDER = "In a layer, expected %H, a label in braces or %%, not {found}."
    TOO_MANY_KEYS = "The layers have more than {count} keys. Give longer prefixes."
    PROPOSAL_FORMAT = "It is not in the format of a proposal."
    PROPOSAL_TOO_LARGE = "A proposal has at most {keys} keys, and {bytes} bytes of keys and values."
    PROPOSAL_OUTSIDE = "It has a key outside its directory."
    PROPOSAL_INTERNAL = "It has a key of etcd-py itself."
    PROPOSAL_FUTURE = "It depends on a revision after its own."
    PROPOSAL_AMBIGUOUS = "Several proposals have this number."


def listed(names: Sequence[str], most: int = _MOST_NAMES) -> Phrase:
    """Return a phrase that lists up to ``most`` names, and says how many more there are."""
    if len(names) > most:
        return Wording.FIRST_NAMES(names=list(names[:most]), count=len(names) - most)
    return Wording.NAMES(names=list(names))
