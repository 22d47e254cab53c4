"""Decides how the rollout of one resource goes on. Pure: it reads a ``Group`` and returns writes and wishes.

The only memory is in the group's keys and in the orders that are out, so any host can take over.
docs/adr/0028-rollouts.md gives the reasons for the rules.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace

from etcd_agent.fleet import stages
from etcd_agent.fleet.group import RESTORED, Group
from etcd_agent.fleet.records import (
    MOST_NAMES,
    By,
    Failure,
    Good,
    Halt,
    Phase,
    Progress,
    Request,
    Result,
    Step,
    Turn,
    Verdict,
    Version,
    dump,
    rolled_back,
)
from etcd_agent.fleet.stages import DEAD, NAMED, REFUSES, Outsider, Tally
from etcd_agent.fleet.subjects import Subject
from etcd_agent.model.results import State
from etcd_agent.model.settings import Rollout

HISTORY = 50
"""So many ended rollouts of a resource are kept."""


@dataclass(frozen=True, slots=True)
class Write:
    """``value`` None: a deletion. ``is_guarded``: others write this key too, so it must be as it was seen."""

    key: str
    value: str | None
    is_guarded: bool = False


@dataclass(slots=True)
class Ruling:
    """``wishes``: members that may change once they get one of ``slots``, the most urgent first.
    ``waits``: the others that have asked. ``canaries``: named ones whose reports the next ruling needs."""

    writes: list[Write] = field(default_factory=list)
    wishes: dict[str, Turn] = field(default_factory=dict)
    waits: dict[str, Turn] = field(default_factory=dict)
    slots: int = 1
    canaries: tuple[str, ...] = ()
    is_open: bool = False


def rule(
    group: Group, resource: str, granted: Mapping[str, Turn], outsiders: Mapping[str, Outsider], now: float
) -> Ruling:
    """``granted``: the turns with a slot that are out, by member. ``now``: seconds since the epoch."""
    return _Judge(group, resource, granted, outsiders, now).ruling()


class _Judge:
    def __init__(
        self,
        group: Group,
        resource: str,
        granted: Mapping[str, Turn],
        outsiders: Mapping[str, Outsider],
        now: float,
    ) -> None:
        self._group, self._paths, self._resource = group, group.paths, resource
        self._granted, self._outsiders, self._now = granted, outsiders, round(now, 3)
        self._book = book = group.books[resource]
        self._positions = {name: each for name, each in book.positions.items() if name in group.members}
        # While settings are being changed, hosts disagree.
        policies = Counter(position.policy for position in self._positions.values())
        self._policy = policies.most_common(1)[0][0] if policies else Rollout()
        self._stages = stages.stages_of(self._policy)
        self._latest = self._latest_versions()
        self._current = {
            member
            for member, position in self._positions.items()
            if position.step != Step.STARTING
            and all(
                part.name and part.name == self._latest[each].name for each, part in position.parts.items()
            )
        }
        self._progress = book.progress
        self._halt = group.halt
        self._failures: dict[str, Failure] = {}
        self._out = Ruling(slots=stages.slots_of(self._policy, len(self._positions)))

    def ruling(self) -> Ruling:
        if self._reopen():
            self._out.is_open = True  # the next ruling sees the former good versions
        else:
            self._follow_keys()
            self._review_failures()
            admitted, reason = self._advance() if self._progress.is_open else ([], "")
            self._answer(admitted, reason)
            self._list_stragglers()
            self._tidy()
            self._out.is_open = self._progress.is_open
        if self._progress != self._book.progress:
            self._write(self._key("state"), self._progress)
        return self._out

    def _key(self, kind: str, *names: object) -> str:
        return self._paths.key(kind, self._resource, *names)

    def _write(self, key: str, document: object, *, is_guarded: bool = False) -> None:
        self._out.writes.append(Write(key, None if document is None else dump(document), is_guarded))

    def _command(self, verb: str) -> str:
        return f"etcd-py-agent rollout {verb} {self._paths.group} --resource {self._resource}"

    def _hosts(self, members: Iterable[str]) -> tuple[str, ...]:
        group, attempts = self._group, self._book.attempts
        hosts = ((group.members.get(member) or attempts[member]).host for member in members)
        return tuple(sorted(hosts)[:MOST_NAMES])

    # --- which keys are being rolled out ----------------------------------------------------------------

    def _latest_versions(self) -> dict[str, Version]:
        latest = {subject: good.version for subject, good in self._book.goods.items()}
        if self._book.progress.is_open:
            latest.update(self._book.progress.targets)
        newest = {subject: version.revision for subject, version in latest.items()}
        for position in self._positions.values():
            for subject, part in position.parts.items():
                if part.name and part.revision > newest.get(subject, -1):
                    newest[subject] = part.revision
                    if subject not in latest or latest[subject].name != part.name:
                        latest[subject] = Version(part.name, part.revision, part.since)
        return latest

    def _follow_keys(self) -> None:
        """Begin, amend, replace or end the rollout as the keys have changed."""
        before = self._progress
        known = before.targets if before.is_open else {}
        goods = self._book.goods
        targets = {}
        for subject, version in self._latest.items():
            if subject not in goods and subject not in known and self._is_in_force(subject, version):
                self._write(self._key("good", subject), Good(version))
            elif subject not in goods or goods[subject].version.name != version.name:
                targets[subject] = version
        is_kept = all(each in targets and targets[each].name == known[each].name for each in known)
        if is_kept and len(targets) == len(known):
            return
        # A new rollout would admit its own first wave, and so lead past a pause or an undo.
        if known and is_kept and (before.stage == 0 or before.state != Phase.IN_PROGRESS):
            self._progress = replace(before, targets=targets, stage=0)
            return
        if known:
            result = Result.REPLACED if targets else Result.WITHDRAWN
            self._end(Result.UNDONE if before.is_undone else result, "the keys are the last good ones again")
        if targets:
            self._progress = Progress(
                self._resource,
                before.number + 1,
                revision=max(version.since for version in targets.values()),
                started=self._now,
                copies=self._policy.last_good_prefix,
                targets=targets,
            )

    def _is_in_force(self, subject: str, version: Version) -> bool:
        """Whether keys without a record are good because a host runs them: in a group that was upgraded, or
        the own keys of a new host."""
        parts = (position.parts.get(subject) for position in self._positions.values())
        return self._halt is None and any(part is not None and part.has == version.name for part in parts)

    def _end(self, result: Result, reason: str) -> None:
        self._progress = ended = replace(
            self._progress,
            state=Phase.DONE,
            reason=reason,
            next="",
            result=result,
            ended=self._now,
            waiting=(),
            failed=self._progress.failed if result is Result.COMPLETED else (),
        )
        self._write(self._paths.history(self._resource, ended.number), replace(ended, reason="", targets={}))
        if ended.number > HISTORY:
            self._write(self._paths.history(self._resource, ended.number - HISTORY), None)

    def _reopen(self) -> bool:
        """Undo a completed rollout: the versions before it are the good ones again."""
        progress, undo = self._progress, self._book.undo
        if undo is None or (progress.result, progress.number) != (Result.COMPLETED, undo.rollout):
            return False
        goods = undoable(self._book.goods, progress)
        for subject, good in goods.items():
            self._write(self._key("good", subject), Good(good.before))
        if goods:
            targets = {subject: good.version for subject, good in goods.items()}
            self._progress = replace(
                progress, state=Phase.HALTED, result="", ended=0.0, stage=0, is_undone=True, targets=targets
            )
        return bool(goods)

    # --- failures -----------------------------------------------------------------------------------------

    def _review_failures(self) -> None:
        """Delete the failures of earlier keys, and set or end the group's halt by the others."""
        failures, progress = self._book.failures, self._progress
        if not self._positions:  # only agents of 0.1.0 have the resource, or none is alive
            self._failures = dict(failures)
            return
        changes = {self._group.members[each].host: self._positions[each].change for each in self._current}
        newest = max((version.revision for version in self._latest.values()), default=0)
        number = progress.number if progress.result in ("", Result.COMPLETED) else 0
        for host, failure in failures.items():
            if host in changes:
                is_open = failure.change == changes[host]
            else:
                is_open = failure.change in changes.values() or 0 < number == failure.rollout
                is_open = is_open or failure.revision > newest
            if is_open:
                self._failures[host] = failure
            else:
                self._write(self._key("failed", host), None, is_guarded=True)
        is_too_many = len(self._failures) > self._policy.max_failures
        halt = self._halt
        if halt is None and is_too_many:
            last = max(self._failures.values(), key=lambda each: each.at)
            tops = sorted({Subject.of_id(each).top for each in self._ranges_of(last.host)})
            self._halt = Halt(
                By.AGENT, last.host, self._resource, last.revision, last.change, (*tops,), last.error, last.at
            )
            self._write(self._paths.halt, self._halt, is_guarded=True)
        elif self._is_own(halt) and not is_too_many:
            self._write(self._paths.halt, None, is_guarded=True)  # it holds until the deletion is seen

    def _ranges_of(self, host: str) -> Iterable[str]:
        own = (each.parts for name, each in self._positions.items() if self._group.members[name].host == host)
        return next(own, next(iter(self._positions.values())).parts)

    @property
    def _is_frozen(self) -> bool:
        return self._halt is not None and self._halt.by != By.AGENT

    def _is_own(self, halt: Halt | None) -> bool:
        return halt is not None and (halt.by, halt.resource) == (By.AGENT, self._resource)

    # --- an open rollout ----------------------------------------------------------------------------------

    def _advance(self) -> tuple[list[str], str]:
        """Set the rollout's state. Returns the members that may take the change, and why others wait."""
        tally = stages.tally(self._book, self._group.members, self._progress, self._current, self._failures)
        progress = self._progress
        keys = {*progress.keys}
        for member in (*tally.ready[:MOST_NAMES], *tally.refusing[:1], *tally.changing[:1]):
            keys.update(self._positions[member].keys if member in self._current else ())
        self._progress = replace(
            progress,
            keys=tuple(sorted(keys)[:MOST_NAMES]),
            stage=min(progress.stage, len(self._stages) - 1),
            stages=len(self._stages),
            hosts=tally.hosts,
            done=len(tally.tested),
            failed=tuple(sorted([*tally.failed, *self._hosts(tally.refusing)])[:MOST_NAMES]),
            followers=max(progress.followers, tally.followers),
            is_undone=False,
        )
        if reason := self._stopped(tally):
            return [], reason
        if self._is_promoted():
            for member in tally.lost:
                self._write(self._key("attempt", member), None, is_guarded=True)
            tally.lost = []
            self._progress = replace(self._progress, followers=tally.followers)
            if self._progress.stage == len(self._stages) - 1 and (tally.tested or tally.untouched):
                self._complete(tally)
                return [], ""
            self._next_stage()
        while self._stage_is_over(tally) and tally.left and not self._stages[self._progress.stage].pause:
            self._next_stage()
        return self._run_stage(tally)

    def _is_promoted(self) -> bool:
        request, progress = self._book.promotion, self._progress
        return request is not None and (request.rollout, request.stage) == (progress.number, progress.stage)

    def _next_stage(self) -> None:
        self._progress = replace(self._progress, stage=min(self._progress.stage + 1, len(self._stages) - 1))

    def _say(self, state: Phase, reason: str, command: str = "", waiting: Iterable[str] = ()) -> None:
        progress = self._progress
        mark = f"{state in (Phase.PAUSED, Phase.HALTED)} {progress.stage} {progress.done}"
        self._progress = replace(
            progress,
            state=state,
            reason=reason,
            next=command,
            waiting=tuple(waiting)[:MOST_NAMES],
            mark=mark,
            progressed=progress.progressed if mark == progress.mark else self._now,
        )

    def _stopped(self, tally: Tally) -> str:
        """Why no host may take the change; "" if some may."""
        progress, halt, undo = self._progress, self._halt, self._book.undo
        is_trial = progress.stage < len(self._stages) - 1 and (progress.stage == 0 or not tally.tested)
        is_last = not tally.left and not tally.tested
        has_failed = self._is_own(halt) or (bool(self._failures) and (is_trial or is_last))
        has_failed = has_failed and not self._is_frozen
        if undo is None or undo.rollout != progress.number:
            undo = None
            if has_failed and self._policy.on_failure == "undo" and self._book.goods:
                undo = Request(progress.number, by="on_failure")
                self._write(self._key("undo"), undo, is_guarded=True)
        if undo is not None:
            self._progress = replace(progress, is_undone=True)
            away = self._send_back(lambda member: True)
            stuck = [each for each in self._positions if self._positions[each].stuck]
            reason = f"undone by {undo.by}"
            if stuck:
                end = f"{self._hosts(stuck[:1])[0]} cannot go back: {self._positions[stuck[0]].stuck}"
            else:
                end = f"{len(away)} still to go back" if away else "all hosts are in the last good state"
            command = f"{self._command('undo')} --keys"
            self._say(Phase.HALTED, f"{reason}; {end}", command, self._hosts({*away, *stuck}))
            return f"halted: {reason}"
        if has_failed:
            last = max(self._failures.values(), key=lambda each: each.at, default=halt)
            assert last is not None
            # Hosts that run a change which this one has replaced would otherwise stay with it, and those
            # that have restarted during this one with its untested files.
            changing = (each for each in tally.changing if not self._is_asking(each))
            taken = {*tally.tested, *tally.untouched, *changing}
            self._send_back(lambda member: member not in taken)
            self._say(Phase.HALTED, f"{rolled_back(last)}: {last.error}", self._command("undo"))
            return rolled_back(last)
        if halt is not None:
            self._say(Phase.HALTED, halt.reason, f"etcd-py-agent rollout resume {self._paths.group}")
            return halt.reason
        return ""

    def _send_back(self, is_meant: Callable[[str], bool]) -> list[str]:
        """Order members back to the last good state. Returns those that are not there yet."""
        goods, number = self._book.goods, self._progress.number
        away = []
        for member, position in self._positions.items():
            known = [
                (part.has, goods[each].version.name) for each, part in position.parts.items() if each in goods
            ]
            is_away = member in self._book.attempts or any(has and has != good for has, good in known)
            if known and is_away and position.returned != number and is_meant(member):
                away.append(member)
                if position.step != Step.STARTING:
                    self._out.wishes[member] = Turn(Verdict.BACK, position.ticket, rollout=number)
        return away

    def _named(self, members: Iterable[str]) -> list[str]:
        return [each for each in members if self._group.members[each].host in self._policy.canary]

    def _absent_canaries(self) -> dict[str, str]:
        """The states of the named canaries that follow the change, but have no position."""
        hosts = {self._group.members[member].host for member in self._positions}
        # A member lacks the resource if it has no position.
        hosts.update(member.host for member in self._group.members.values())
        self._out.canaries = names = tuple(host for host in self._policy.canary if host not in hosts)
        found = (
            (host, self._outsiders.get(host, Outsider()).state(self._resource, self._progress.targets))
            for host in names
        )
        return {host: state for host, state in found if state}

    def _obstacle(self, tally: Tally) -> tuple[str, tuple[str, ...]]:
        """What keeps the stage from ending until a person acts, and the hosts at fault."""
        progress, policy = self._progress, self._policy
        is_early = progress.stage < len(self._stages) - 1
        if is_early and len(tally.lost) > (policy.max_failures if progress.stage and tally.tested else 0):
            hosts = self._hosts(tally.lost)
            return f"{hosts[0]} died while it took the change", hosts
        if self._stages[progress.stage] is NAMED:
            absent = self._absent_canaries()
            if hosts := self._hosts(refusing := self._named(tally.refusing)):
                return f"canary {hosts[0]} refuses it: {self._positions[min(refusing)].error}", hosts
            is_tried = State.APPLIED in absent.values() or self._named([*tally.tested, *tally.left])
            for host, state in absent.items():
                if state == REFUSES or (state == DEAD and not is_tried):
                    return f"canary {host} {state}", (host,)
        if len(self._stages) > 1 and 2 * tally.followers < progress.followers:
            return f"only {tally.followers} of {progress.followers} hosts are alive", ()
        if not tally.left and len(tally.refusing) > (policy.max_failures if tally.tested else 0):
            hosts = self._hosts(tally.refusing)
            return f"{hosts[0]} refuses it: {self._positions[min(tally.refusing)].error}", hosts
        return ("", ()) if tally.followers else ("no living host follows these keys", ())

    def _awaited_canaries(self, tally: Tally) -> list[str]:
        absent = (
            host for host, state in self._absent_canaries().items() if state not in (State.APPLIED, DEAD)
        )
        return sorted([*self._hosts(self._named(tally.left)), *absent])

    def _stage_is_over(self, tally: Tally) -> bool:
        stage = self._stages[self._progress.stage]
        if self._progress.stage == len(self._stages) - 1 or self._obstacle(tally)[0]:
            return False
        if stage is NAMED:
            return not self._awaited_canaries(tally)
        is_busy = tally.changing or any(member in self._granted for member in tally.left)
        return not is_busy and bool(tally.tested) and tally.reached >= stages.quota(stage, tally.hosts)

    def _run_stage(self, tally: Tally) -> tuple[list[str], str]:
        progress, policy = self._progress, self._policy
        stage = self._stages[progress.stage]
        is_canary = progress.stage == 0 and bool(policy.canary or policy.canaries)
        obstacle, at_fault = self._obstacle(tally)
        if not tally.left and not obstacle:
            self._complete(tally)
            return [], ""
        if self._stage_is_over(tally):
            self._say(Phase.PAUSED, f"{_title(policy, progress)} is done", self._command("promote"))
            return [], f"paused after {_title(policy, progress)}"
        if stage is NAMED:
            admitted, waiting = self._named(tally.ready), self._awaited_canaries(tally)
        else:
            admitted = self._admit(tally, stages.quota(stage, tally.hosts))
            active = [*tally.changing, *(each for each in admitted if each in self._granted)]
            waiting = list(self._hosts(active or admitted or tally.pending))
        # A host that has restarted during its change goes on with it.
        admitted[:0] = [each for each in tally.changing if self._is_asking(each)]
        self._say(Phase.IN_PROGRESS, _title(policy, progress), waiting=waiting)
        limit_s = policy.deadline_s + self._bake_s()
        is_late = self._now - self._progress.progressed > limit_s
        if is_late and not (tally.followers or tally.failed or tally.lost):
            self._abandon()
        elif obstacle:
            self._say(Phase.BLOCKED, obstacle, self._command("promote"), at_fault)
            return admitted if stage is NAMED else [each for each in admitted if each in tally.changing], (
                f"blocked: {obstacle}"
            )
        elif is_late:
            reason = f"no progress for {limit_s:g} s in {_title(policy, progress)}"
            self._say(Phase.BLOCKED, reason, self._command("promote"), waiting)
        if is_canary:
            return admitted, f"canary: {', '.join(policy.canary[:3]) or 'another host goes first'}"
        return admitted, "wave: other hosts go first"

    def _admit(self, tally: Tally, quota: int) -> list[str]:
        """The ready members that fit into the quota."""
        kept = [each for each in tally.ready if self._keeps(each)]
        # A host may use its turn until the withdrawal is in the store.
        unsure = self._granted.keys() - {*kept, *tally.tested, *tally.changing}
        room = quota - tally.reached - len(kept) - len(unsure)
        others = self._in_order(each for each in tally.ready if each not in self._granted) if room > 0 else []
        return [*kept, *others[:room]]

    def _keeps(self, member: str) -> bool:
        turn = self._granted.get(member)
        wanted = (Verdict.GO, self._positions[member].ticket, self._progress.number)
        return turn is not None and (turn.verdict, turn.ticket, turn.rollout) == wanted

    def _is_asking(self, member: str) -> bool:
        position, attempt = self._positions[member], self._book.attempts.get(member)
        is_changing = attempt is not None and attempt.ticket == position.ticket
        return position.step == Step.READY and member in self._current and not is_changing

    def _in_order(self, members: Iterable[str]) -> list[str]:
        """The same order in each rollout, with the zones in turn."""
        seen: Counter[str] = Counter()
        ranked = []
        for member in sorted(members, key=lambda each: zlib.crc32(each.encode())):
            zone = self._group.members[member].zone
            ranked.append((seen[zone], zone, member))
            seen[zone] += 1
        return [member for _, _, member in sorted(ranked)]

    def _bake_s(self) -> float:
        own = self._stages[self._progress.stage].bake_s if self._progress.is_open else None
        return self._policy.bake_s if own is None else own

    def _complete(self, tally: Tally) -> None:
        progress, goods = self._progress, self._book.goods
        had = {each for member in (*tally.tested, *tally.untouched) for each in self._positions[member].parts}
        for subject in had & progress.targets.keys():
            before = goods[subject].version if subject in goods else Version()
            self._write(self._key("good", subject), Good(progress.targets[subject], progress.number, before))
        without = len(tally.failed) + len(tally.refusing) + len(tally.left)
        self._progress = replace(progress, failed=(*progress.failed, *self._hosts(tally.left))[:MOST_NAMES])
        self._end(Result.COMPLETED, f"{without} of {tally.hosts} hosts did not apply it" if without else "")

    def _abandon(self) -> None:
        self._end(Result.ABANDONED, "no living host follows these keys")

    # --- answers ------------------------------------------------------------------------------------------

    def _answer(self, admitted: list[str], reason: str) -> None:
        """Give each member that has asked its turn. Changes outside a rollout need only a slot: a template,
        a repair, or the last good keys on a host that was away."""
        progress, halt, out = self._progress, self._halt, self._out
        targets = progress.targets if progress.is_open else {}
        has_ended = self._book.progress.is_open and not progress.is_open
        halt_revision = self._group.revisions.get(self._paths.halt, 0)
        bake_s = self._bake_s()
        for member in admitted:
            out.wishes[member] = Turn(Verdict.GO, self._positions[member].ticket, "", progress.number, bake_s)
        for member, position in self._positions.items():
            if member in out.wishes or position.step != Step.READY:
                continue
            failure = self._failures.get(self._group.members[member].host)
            is_routine = targets.keys().isdisjoint(position.parts)
            if member not in self._current:
                why = "newer keys have not arrived yet"
            elif not self._is_asking(member) or has_ended:
                continue
            elif failure is not None and self._may_retry(failure):
                number = 0 if is_routine else progress.number
                out.wishes[member] = Turn(Verdict.GO, position.ticket, "", number, bake_s, halt_revision)
                continue
            elif failure is not None and not self._is_frozen:
                why = rolled_back(failure)
            elif not is_routine or halt is not None:
                why = halt.reason if is_routine and halt else reason
            else:
                out.wishes[member] = Turn(Verdict.GO, position.ticket, bake_s=self._policy.bake_s)
                continue
            out.waits[member] = Turn(Verdict.WAIT, position.ticket, why)

    def _may_retry(self, failure: Failure) -> bool:
        """Only its next attempt can show that the change was not the cause."""
        is_undone = self._progress.is_open and self._progress.is_undone
        return failure.retries and not is_undone and (self._halt is None or self._is_own(self._halt))

    def _list_stragglers(self) -> None:
        """An ended rollout names the hosts that lack the keys: it may have failed there, they may have been
        away, or the store may have been restored. They leave the lists when they have the keys."""
        progress, members, positions = self._progress, self._group.members, self._positions
        if progress.is_open or not progress.number:
            return
        done = {each for each in self._current if positions[each].step == Step.DONE}
        left = {members[each].host for each in positions.keys() - done}
        lacking = [each for each in self._current - done if positions[each].lacks_keys]
        refusing = [each for each in lacking if positions[each].step == Step.REFUSED]
        refusing += [each for each, position in positions.items() if position.error == RESTORED]
        failed = {host for host in progress.failed if host in left or host in self._failures}
        failed.update(self._hosts(refusing))
        reason = progress.reason if failed or not progress.failed else ""
        if refusing and not progress.failed:
            reason = f"not all hosts have the keys: {positions[min(refusing)].error}"
        ready = (each for each in lacking if positions[each].step == Step.READY)
        self._progress = replace(
            progress,
            reason=reason,
            failed=tuple(sorted(failed)[:MOST_NAMES]),
            waiting=self._hosts(each for each in ready if members[each].host not in self._failures),
        )

    def _tidy(self) -> None:
        """Delete the requests that are used or outdated, and the attempts of dead hosts in ended rollouts."""
        book, number = self._book, self._progress.number if self._progress.is_open else -1
        if book.promotion is not None:
            self._write(self._key("promote"), None, is_guarded=True)
        is_renewed = any(write.key == self._key("undo") for write in self._out.writes)
        if book.undo is not None and book.undo.rollout != number and not is_renewed:
            self._write(self._key("undo"), None, is_guarded=True)
        for member, attempt in book.attempts.items():
            if member not in book.positions and attempt.rollout != number:
                self._write(self._key("attempt", member), None, is_guarded=True)


def undoable(goods: Mapping[str, Good], progress: Progress) -> dict[str, Good]:
    """The subjects that a completed rollout has changed, and that have a version before it."""
    return {
        each: good for each, good in goods.items() if good.rollout == progress.number and good.before.name
    }


def _title(policy: Rollout, progress: Progress) -> str:
    has_canaries = bool(policy.canary or policy.canaries)
    if has_canaries and progress.stage == 0:
        return "the stage of the canaries"
    waves = progress.stages - has_canaries
    return f"wave {progress.stage + 1 - has_canaries} of {waves}" if waves > 1 else "the stage of all hosts"
