"""What the agent remembers of failed probes while it runs. No I/O; the caller passes the time."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from etcd_agent.apply.service import probes
from etcd_agent.model.probe import Probe, ProbeResult, Target

_FORGOTTEN_S = 600.0
"""A rejected login is forgotten when it has not been sent again this long after its pause."""
_MOST_REJECTED_LOGINS = 3
_MOST_BROKEN_HANDSHAKES = 2
_MOST_FAILURES = 100
_LOSS_SHOWN_S = 3600.0


@dataclass(frozen=True, slots=True)
class _Rejection:
    """How often a login was rejected in a row, and when it may be sent again."""

    probe: Probe
    count: int
    until: float


class ProbeMemory:
    """The rejected logins and the waiting changes of one resource, by the digests of their targets."""

    def __init__(self) -> None:
        self.working: set[str] = set()
        """The old targets that still worked when their successors were last rejected."""
        self.failures: dict[str, Probe] = {}
        """The latest answers about the targets that have not wholly worked."""
        self.rehearsed: object = None
        """The latest change that has passed its rehearsal. It may then wait for its turn for many passes."""
        self._evidence: dict[str, tuple[str, Probe]] = {}
        self._losses: dict[str, tuple[float, str]] = {}
        self._ordered: set[str] | None = None  # the logins that have used a person's order
        self._broken: Counter[tuple[str, ...]] = Counter()  # handshakes in a row, by addresses
        self._breaking: dict[str, Probe] = {}
        self._rejections: dict[str, _Rejection] = {}
        self._waits: dict[str, tuple[float, float]] = {}  # the first and the latest failure

    def rejection(self, digest: str, now: float) -> Probe | None:
        """Return the earlier answer to a login that must not be sent again yet."""
        known = self._rejections.get(digest)
        return known.probe if known is not None and now < known.until else None

    def blocking(self, target: Target) -> Probe | None:
        """Return the earlier answer of a target whose broken handshakes could get this host blocked."""
        is_spent = self._broken[target.addresses] >= _MOST_BROKEN_HANDSHAKES
        return self._breaking.get(target.digest) if is_spent else None

    def note_handshake(self, target: Target, probe: Probe) -> None:
        """Count broken handshakes as MySQL does: a successful login resets the count."""
        self._breaking.pop(target.digest, None)
        if probe.counts_against == "host":
            self._broken[target.addresses] += 1
            self._breaking = dict([*self._breaking.items(), (target.digest, probe)][-_MOST_FAILURES:])
        elif probe.result is ProbeResult.WORKS:
            del self._broken[target.addresses]

    def take_order(self, digest: str) -> bool:
        """Whether a person has ordered an attempt with this login. The order is then used up."""
        if self._ordered is None or digest in self._ordered:
            return False
        self._ordered.add(digest)
        return True

    def end_order(self) -> None:
        """Let no later pass use a person's order."""
        self._ordered = None

    def has_many_rejections(self, target: str, now: float) -> bool:
        """Whether several different logins to this target were rejected lately."""
        recent = (each for each in self._rejections.values() if now < each.until + _FORGOTTEN_S)
        return sum(each.probe.target == target for each in recent) >= _MOST_REJECTED_LOGINS

    def note(self, digest: str, probe: Probe, now: float) -> None:
        """Note the answer to an attempt."""
        self._rejections = {
            name: each for name, each in self._rejections.items() if now < each.until + _FORGOTTEN_S
        }
        self.failures.pop(digest, None)
        if probe.cause and not probe.is_rejected:
            self.failures = dict([*self.failures.items(), (digest, probe)][-_MOST_FAILURES:])
        earlier = self._rejections.pop(digest, None)
        if probe.is_rejected:
            count = earlier.count + 1 if earlier else 1
            self._rejections[digest] = _Rejection(probe, count, now + probes.login_pause_s(count))

    def note_old(self, digest: str, old: Probe, compared: str | None) -> None:
        """Note the probe of a value in force. If it works, it is evidence for the target ``compared``.

        None is for an answer that may be another host's, and so has no doubts or rights.
        """
        if old.result is not ProbeResult.WORKS:
            self.working.discard(digest)
            return
        self.working.add(digest)
        if compared:
            self._evidence[old.target] = compared, old

    def evidence(self, name: str, digest: str, now: float) -> Probe | None:
        """Return that probe as long as the new target waits."""
        compared, old = self._evidence.get(name, ("", None))
        return old if compared == digest and self.is_waiting(digest, now) else None

    def recent_loss(self, digest: str, found: str | None, now: float) -> str:
        """Keep a change's warning about lost rights for an hour, so that the warning outlasts the rollout."""
        self._losses = {name: each for name, each in self._losses.items() if now < each[0]}
        if found is not None:
            self._losses[digest] = now + _LOSS_SHOWN_S, found
        return self._losses[digest][1] if digest in self._losses else ""

    def allow_login(self, digest: str) -> None:
        """Let a rejected login be sent again at once."""
        self._rejections.pop(digest, None)

    def allow_logins(self) -> None:
        """Let all rejected logins be sent again at once."""
        self._rejections, self._breaking = {}, {}

    def order_logins(self) -> None:
        """As ``allow_logins``, also for logins that other hosts have tried. Only a person may ask."""
        self.allow_logins()
        self._ordered = set()

    def is_waiting(self, digest: str, now: float) -> bool:
        """Whether a change is waiting for this target. A wait ends by not being renewed."""
        return digest in self._waits and now - self._waits[digest][1] <= 2 * probes.LONGEST_PAUSE_S

    def note_wait(self, digest: str, now: float) -> float:
        """Note that a change waits for this target, and return for how long it has."""
        self._waits = {name: times for name, times in self._waits.items() if self.is_waiting(name, now)}
        since, _ = self._waits.get(digest, (now, now))
        self._waits[digest] = since, now
        return now - since
