"""Tries what a resource's files point to, and lets a change pass or wait by the rules of ``probes.py``."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.modes import Override
from etcd_agent.apply.rules import parts
from etcd_agent.apply.service import impatient, probe_command, probes, rehearser
from etcd_agent.apply.service.lockout import LockoutGuard, Occasion, can_lock
from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.saved_targets import SavedTargets
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import ProbeError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.masking.redact import masked
from etcd_agent.model.gate import Gate
from etcd_agent.model.probe import NO_CONTAINER, REHEARSAL, Probe, ProbeResult, SavedTarget, Target
from etcd_agent.model.results import NO_KEYS, ActionKind, Snapshot
from etcd_agent.model.settings import Resource

_Contents = Callable[[], Mapping[str, bytes]]
"""Gives files by destination. Only a command needs them."""
_DeadTargets = Callable[[], Mapping[str, str]]
"""Gives the cause for each old target that accepts no connection, sooner than a probe would."""
_Sides = tuple[Mapping[str, Target], Mapping[str, Target]]
"""All targets in use and all planned targets, for a plugin that compares them."""
_UNCOMPARED: _Sides = ({}, {})


@dataclass(frozen=True, slots=True)
class Comparison:
    """The targets of a plan (``new``) and of the files that it replaces (``old``), by name."""

    plan: Plan
    standing: Content
    old: Mapping[str, SavedTarget]
    new: Mapping[str, SavedTarget]
    """Each has the latest probe of the old one, unless it is another target."""
    changed: tuple[str, ...]
    """Those that the plan must prove."""
    loss_of_keys: Probe | None

    @property
    def identity(self) -> object:
        """A value that changes whenever the old files, the new files or the expected HTTP answers do."""
        return self.standing.hash, self.plan.target.hash, self.plan.expected


@dataclass(frozen=True, slots=True, kw_only=True)
class Prober:
    """The probes of one resource, for one pass or one preview.

    ``gate`` tells whether an operator has forced a change on the host's group.
    """

    resource: Resource
    plugins: PluginSet
    files: FileSystem
    state: StateFolder
    saved: SavedTargets
    memory: ProbeMemory
    lockout: LockoutGuard
    gate: Gate | None
    clock: Callable[[], float]
    is_asked_through_store: bool = False
    """Whoever asks may know no password, and must not be able to have one sent somewhere."""
    is_outdated: Callable[[], bool] | None = None
    """Tells whether newer urgent keys wait for the pass. They do not wait for a failure to repeat itself."""

    def compare(self, plan: Plan, snapshot: Snapshot) -> Comparison:
        """Find the targets of the plan and of the files on disk, without trying any."""
        manifest, leased = self.state.manifest(), self.state.leased()
        standing = _standing(manifest.on_disk, plan)
        old, new, changed = self._targets_of(standing, partial(self._on_disk, standing)), {}, []
        edited = self._edited_targets(plan, standing)
        for target in self._targets(_contents_of(plan), plan.target.hash, snapshot, plan.last_known):
            before = old.get(target.name, SavedTarget(Target(target.plugin, target.name), ""))
            if target.name == probe_command.NAME:
                is_no_mistake = probes.have_only_leases_changed(
                    self.resource, snapshot, standing.keys, leased
                )
            else:
                is_no_mistake = probes.is_change_of_registrations(
                    before.target, target, self.resource, snapshot
                )
            # An edit may be what keeps the service working.
            is_edited = edited is not None and edited.get(target.name) != target.addresses
            digest = target.digest
            is_same = (before.digest == digest or is_no_mistake) and not is_edited
            keeps_probe = is_same and bool(target.addresses) == bool(before.target.addresses)
            new[target.name] = replace(
                before if keeps_probe else before.with_probe(None), target=target, digest=digest
            )
            # A canary returns to a held part's last good keys even if those fail too.
            if not is_same and target.name not in self.resource.held_parts:
                changed.append(target.name)
        if not plan.actions:
            return Comparison(plan, standing, old, new, (), None)
        changed += sorted(self._newly_routed(old, new).difference(changed, self.resource.held_parts))
        registrations = set(leased).union(*(each.target.registrations.values() for each in old.values()))
        loss = probes.loss_of_all_keys(self.resource, snapshot, standing.keys, registrations)
        return Comparison(plan, standing, old, new, tuple(changed), loss)

    def _newly_routed(self, old: Mapping[str, SavedTarget], new: Mapping[str, SavedTarget]) -> set[str]:
        """Return the names of the probe targets, such as upstreams, that newly get requests."""
        return probes.newly_routed(_bare(old), _bare(new), self.state.record().proven_targets)

    def needs_turn(self, comparison: Comparison) -> bool:
        """Whether a host of a group must wait for its turn before it probes, so that only the first does."""
        digests = [comparison.new[name].digest for name in comparison.changed]
        return bool(digests) and not any(self.memory.is_waiting(digest, self.clock()) for digest in digests)

    def replaced(self, comparison: Comparison) -> list[Target]:
        """Return the plugins' proven targets of the files on disk that the plan changes.

        MySQL logs each test without a login as a denial, so its targets count only if they move.
        """
        names = self.state.record().proven_targets.intersection(comparison.changed)
        old = [each.target for name, each in comparison.old.items() if name in names and each.target.plugin]
        new = _bare(comparison.new)
        return [each for each in old if not can_lock(each) or each.addresses != new[each.name].addresses]

    def unreachable(self, targets: Sequence[Target], timeout_s: float) -> dict[str, str]:
        """Connect without a login. Returns each failure's cause by ``PLUGIN:NAME``. From any thread."""
        settings = self.resource.probe
        assert settings is not None
        hurried = replace(
            self.resource, probe=replace(settings, timeout_s=min(timeout_s, settings.timeout_s))
        )
        harmless = [replace(target, login=None) for target in targets]
        found = self.plugins.gather("agent_probe", resource=hurried, targets=harmless, in_use={}, planned={})
        causes = {probe.target: probe.cause for probe in found if probe.result is ProbeResult.FAILS}
        return {f"{each.plugin}:{each.name}": causes[each.name] for each in targets if each.name in causes}

    def admit(self, comparison: Comparison, override: Override, dead: _DeadTargets = dict) -> tuple[str, ...]:
        """Probe, and return the warnings of a plan that may be applied. Raises ProbeError if it must wait."""
        if override.is_forced:
            self.memory.allow_logins()
        probed = self._probe(comparison, self._open(comparison), dead, override)
        self.state.save_record(self.state.record().with_proven_targets(probed.worked))
        if override is not Override.NONE:  # Keys that a group has accepted are no mistake.
            comparison = replace(comparison, loss_of_keys=None)
        decision = _decide(comparison, probed, is_forced=override is Override.ALL)
        if decision.obstacles:
            self._wait_unless_forced(comparison, decision.obstacles)
        elif override is Override.NONE and self.memory.rehearsed != comparison.identity:
            if obstacles := self._rehearse(comparison.plan).obstacles:
                self._wait_unless_forced(comparison, obstacles)
            else:
                self.memory.rehearsed = comparison.identity
        losses = {
            name: self.memory.recent_loss(each.digest, probed.losses.get(name), self.clock())
            for name, each in comparison.new.items()
        }
        decision = _decide(comparison, replace(probed, losses=losses), is_forced=True)
        new = {name: _with_probe(each, probed.found.get(name)) for name, each in comparison.new.items()}
        self.saved.save(comparison.plan.target.hash, new, keep=comparison.standing.hash)
        return decision.warnings_for(self.resource)

    def _wait_unless_forced(self, comparison: Comparison, obstacles: Sequence[Probe]) -> None:
        """Raise ProbeError for the failed probes, ``obstacles``, so that the change waits.

        If an operator has forced the change for the host's group, it returns instead, and tells the health
        check not to compare the web server's answers before and after the reload.
        """
        error = self._wait(comparison, obstacles)
        if self.gate is None or not self.gate.is_forced(self.resource, error.targets):
            raise error
        rehearser.note_change(self.resource, comparison.plan, is_waived=True)

    def _rehearse(self, plan: Plan) -> probes.Decision:
        """Rehearse the plan, and return the outcome in the form of a probe's decision.

        A refusal, as for a URL that would stop working, becomes a failed probe. The lines of the rehearsal's
        report become warnings.
        """
        if not self._compares:
            return probes.Decision((), ())
        report = rehearser.Rehearser(
            resource=self.resource,
            plugins=self.plugins,
            files=self.files,
            state=self.state,
            is_unreviewed=self.is_asked_through_store,
        ).report(plan)
        obstacles = (Probe(REHEARSAL, ProbeResult.FAILS, cause=report.refusal),) if report.refusal else ()
        return probes.Decision(obstacles, tuple(f"{REHEARSAL}: {line}" for line in report.lines))

    def admit_urgent(
        self, comparison: Comparison, keys: Sequence[str], snapshot: Snapshot
    ) -> tuple[str, ...]:
        """As ``admit``, for a change of these keys of programs. It waits only while the old value works."""
        plan, targets = comparison.plan, (comparison.new[name] for name in comparison.changed)
        changed = [
            each for each in targets if probes.may_be_mistaken(each.target, keys, self.resource, snapshot)
        ]
        found = self._try(partial(_contents_of, plan), plan.target.revision, changed)
        failing = [probe for probe in found.values() if probes.may_fail(probe)]
        self.note_targets(comparison)
        if failing and self.does_work(comparison.standing, instead_of=plan.target):
            return self.admit(comparison, Override.GUARDS)
        known = [probe for name, each in comparison.new.items() if (probe := found.get(name, each.probe))]
        return probes.decide(known, changed=(), worked=(), is_forced=False).warnings_for(self.resource)

    def note_targets(self, comparison: Comparison) -> None:
        """Save the targets of the plan without trying them. The next pass tries those that are new."""
        self.saved.save(comparison.plan.target.hash, comparison.new, keep=comparison.standing.hash)

    def does_work(self, content: Content, *, instead_of: Content) -> bool:
        """Whether no target fails that the files on disk have, and the other files lack."""
        return not self.failures(content, instead_of=instead_of, counts_unproven=True)

    def preview(self, comparison: Comparison) -> probes.Decision:
        """Return what ``admit`` would decide about the changed targets, and save nothing."""
        probed = self._probe(comparison, comparison.changed)
        changed = {name: probed.found[name] for name in comparison.changed}
        decision = _decide(comparison, replace(probed, found=changed), is_forced=False)
        if not decision.obstacles:
            rehearsed = self._rehearse(comparison.plan)
            return probes.Decision(rehearsed.obstacles, decision.warnings + rehearsed.warnings)
        if not (self.is_asked_through_store and (old := self.replaced(comparison))):
            return decision
        dead = self.unreachable(old, math.inf)
        failures = {(parts.name_of(name), cause) for name, cause in dead.items()}
        return replace(decision, is_no_worse=failures >= {(it.target, it.cause) for it in decision.obstacles})

    def failures(
        self,
        content: Content,
        contents: _Contents | None = None,
        *,
        instead_of: Content | None = None,
        counts_unproven: bool = False,
    ) -> list[Probe]:
        """Probe earlier files, and return what fails although it has worked on this host.

        ``contents``: those of a generation; None for the files on disk. ``instead_of``: leave out the targets
        that these files have too, because a return would not change them. ``counts_unproven``: also those
        that have never worked.
        """
        contents = contents or partial(self._on_disk, content)
        others = (self.saved.of(instead_of.hash) if instead_of else None) or {}
        same, worked = {each.digest for each in others.values()}, self.state.record().proven_targets
        targets = self._targets_of(content, contents)
        wanted = [
            each
            for name, each in targets.items()
            if (counts_unproven or name in worked) and each.digest not in same
        ]
        found = self._try(contents, content.revision, wanted)
        if not self._compares:
            found = {name: probes.without_minor_doubts(probe) for name, probe in found.items()}
        compared = (
            probes.compared_with([each.probe], found[each.target.name], each.target)
            for each in wanted
            if found[each.target.name].result is not ProbeResult.CANNOT_BE_TRIED
        )
        return [probe for probe in compared if probe.result is ProbeResult.FAILS]

    # --- finding targets ---

    def _targets(
        self, contents: Mapping[str, bytes], files_hash: str, snapshot: Snapshot, known: Mapping[str, str]
    ) -> list[Target]:
        """Ask the plugins for the targets of files, and add that of the command."""
        found = self.plugins.gather(
            "agent_targets", resource=self.resource, files=contents, snapshot=snapshot, known_values=known
        )
        if self.resource.probe is not None and self.resource.probe.cmd is not None and contents:
            found.append(probe_command.target_of(files_hash))
        return found

    def _targets_of(self, content: Content, contents: _Contents) -> dict[str, SavedTarget]:
        """Return the saved targets of files, or else those that show without their keys."""
        saved = self.saved.of(content.hash)
        if saved is not None or not content.files:
            return saved or {}
        return {
            each.name: SavedTarget(each, each.digest)
            for each in self._targets(contents(), content.hash, NO_KEYS, {})
        }

    def _edited_targets(self, plan: Plan, standing: Content) -> dict[str, tuple[str, ...]] | None:
        """Return the addresses that show in files whose edit the plan overwrites; None if there is none."""
        if not standing.hash or set(plan.edited(standing)) <= set(plan.removed):
            return None
        found = self._targets(self._on_disk(standing), "", NO_KEYS, {})
        return {each.name: each.addresses for each in found if each.addresses and each.login is None}

    def _on_disk(self, content: Content) -> dict[str, bytes]:
        """Return those of the content's files that exist."""
        states = {dest: self.files.read(dest) for dest in content.files}
        return {dest: state.content for dest, state in states.items() if state is not None}

    # --- trying them ---

    @property
    def _compares(self) -> bool:
        return self.resource.probe is not None and self.resource.probe.compare

    def _open(self, comparison: Comparison) -> list[str]:
        """Return the names of the targets that need a probe."""
        # The change of one part does not wait for the known failure of another. A later pass tries that.
        is_hurried = bool(self.resource.parts and comparison.changed)
        return [
            name
            for name, each in comparison.new.items()
            if name in comparison.changed or (_is_open(each) and not (is_hurried and each.probe))
        ]

    def _probe(
        self,
        comparison: Comparison,
        due: Sequence[str],
        dead: _DeadTargets = dict,
        override: Override = Override.NONE,
    ) -> probes.Probed:
        """Try the ``due`` targets, and judge the changed targets by the values in force.

        Values that the group has accepted before, also in an undo, wait only while the values in force work.
        """
        is_accepted = override in (Override.GUARDS, Override.UNDO)
        old, new = comparison.old, {name: self._to_send(comparison, name) for name in comparison.new}
        # What a host catches up with may have a server that has died since.
        is_compared = self._compares and override is not Override.GUARDS
        sides = (_bare(old), _bare(new)) if is_compared else _UNCOMPARED
        plan, proven = comparison.plan, self.state.record().proven_targets.intersection([*old, *new])
        try_new = partial(self._try, partial(_contents_of, plan), plan.target.revision, sides=sides)
        found = {name: each.probe for name, each in new.items() if each.probe and name not in due}
        found |= try_new(map(new.__getitem__, due))
        were_working = set(self.memory.working)
        old_now = self._try_old(comparison, new, found, dead, is_accepted=is_accepted)
        still_working, losses = probes.with_result(old_now, ProbeResult.WORKS), {}
        for name in sorted(old.keys() & comparison.changed, key=comparison.changed.index):
            # If the old password stops working, the rejected password may just have become right.
            if name in old_now.keys() - still_working and old[name].digest in were_working:
                self.memory.allow_login(new[name].digest)
                found |= try_new([new[name]])
            evidence = self.memory.evidence(name, new[name].digest, self.clock())
            case = probes.Case(new[name].target, old[name], old_now.get(name), evidence, is_compared)
            found[name], losses[name] = probes.judged(case, found[name])
        worked = frozenset(proven | still_working | probes.with_result(found, ProbeResult.WORKS))
        routed = () if is_accepted else self._newly_routed(old, comparison.new)
        # A host that is cut off from one backend must still get the group's changes of the other parts.
        excused = probes.with_result(old_now, ProbeResult.FAILS) if is_accepted else ()
        return probes.Probed(found, worked, set(comparison.changed).difference(excused), losses, routed)

    def _try_old(
        self,
        comparison: Comparison,
        new: Mapping[str, SavedTarget],
        answers: Mapping[str, Probe],
        dead: _DeadTargets,
        *,
        is_accepted: bool,
    ) -> dict[str, Probe]:
        """Probe the old targets on which the meaning of the new targets' ``answers`` depends."""
        old, standing, proven = comparison.old, comparison.standing, self.state.record().proven_targets
        due = {
            name: answers[name]
            for name in comparison.changed
            if name in old
            and probes.depends_on_old(
                old[name].target, new[name].target, answers[name], is_accepted or name not in proven
            )
        }
        may_be_repair = {probe.result for probe in due.values()} == {ProbeResult.WORKS}
        causes = dead() if may_be_repair else {}
        found = {name: Probe(name, ProbeResult.FAILS, cause=causes[name]) for name in due.keys() & causes}
        watched = [name for name in due.keys() & proven if _awaits_password(due[name])]
        wanted = [old[name] for name in due if name not in found]
        found |= self._try(partial(self._on_disk, standing), standing.revision, wanted, watched=watched)
        for name, probe in found.items():
            self.memory.note_old(
                old[name].digest, probe, None if name in watched else comparison.new[name].digest
            )
        return found

    def _to_send(self, comparison: Comparison, name: str) -> SavedTarget:
        """Return a new target; for another's plan without requests, or a login that may not be sent."""
        new, old = comparison.new[name], comparison.old.get(name)
        if not self.is_asked_through_store:
            return new
        new = replace(new, target=replace(new.target, requests={}))
        is_allowed = probes.may_send_login(old.target if old else None, new.target)
        is_known = self.memory.rejection(new.digest, self.clock()) is not None
        if is_allowed and (is_known or not self.memory.has_many_rejections(new.target.name, self.clock())):
            return new
        target = replace(new.target, login=None)
        return SavedTarget(target, target.digest)

    def _try(
        self,
        contents: _Contents,
        revision: int,
        wanted: Iterable[SavedTarget],
        *,
        sides: _Sides = _UNCOMPARED,
        watched: Collection[str] = (),
    ) -> dict[str, Probe]:
        """Return a probe for each target by name. A login that was rejected lately is not sent again."""
        found, due = {}, []
        for each in wanted:
            rejection = self.memory.rejection(each.digest, self.clock())
            if broken := self.memory.blocking(each.target):
                advice = f"more attempts could get this host blocked; to try again, run `{self._command}`"
                found[each.target.name] = replace(broken, cause=f"{broken.cause}; {advice}")
            elif rejection and not (can_lock(each.target) and rejection.counts_against == "account"):
                found[each.target.name] = rejection
            else:
                due.append(each)
        ask = partial(self._ask, [each.target for each in due], contents, revision, sides, watched)
        known = self.memory.failures
        failed = {each.target.name: known[each.digest] for each in due if each.digest in known}
        if self.is_outdated is not None and due and len(failed) == len(due):
            answers = impatient.answer_of(ask, self.is_outdated, otherwise=failed)
        else:
            answers = ask()
        for each in due:
            name = each.target.name
            found[name] = answers.get(name, _untried(name))
            self.memory.note(each.digest, found[name], self.clock())
        return found

    def _ask(
        self,
        targets: Sequence[Target],
        contents: _Contents,
        revision: int,
        sides: _Sides,
        watched: Collection[str],
    ) -> dict[str, Probe]:
        """Have the plugins and the command try their targets."""
        in_use, planned = sides
        guarded = {
            each.name: self._log_in(each, is_watching=each.name in watched)
            for each in targets
            if can_lock(each)
        }
        targets = [target for target in targets if target.name not in guarded]
        of_plugins = [target for target in targets if target.plugin]
        answers = (
            self.plugins.gather(
                "agent_probe", resource=self.resource, targets=of_plugins, in_use=in_use, planned=planned
            )
            if of_plugins
            else []
        )
        # The command would get the stored passwords together with any address.
        if len(of_plugins) < len(targets) and not self.is_asked_through_store:
            probe = probe_command.probe(self.resource, contents(), revision, self.files)
            answers.append(replace(probe, cause=masked(probe.cause)))
        return guarded | {probe.target: probe for probe in answers}

    def _log_in(self, target: Target, *, is_watching: bool) -> Probe:
        """Try a target whose server can lock the account, unless the attempt could do that."""

        def send(asked: Target) -> Probe:
            found: list[Probe] = self.plugins.gather(
                "agent_probe", resource=self.resource, targets=[asked], in_use={}, planned={}
            )
            if not found:
                return _untried(target.name)
            self.memory.note_handshake(asked, found[0])
            return found[0]

        is_proven = target.name in self.state.record().proven_targets
        occasion = Occasion(
            command=self._command,
            is_proven=is_proven,
            is_ordered=not is_watching and self.memory.take_order(target.digest),
            is_watching=is_watching,
        )
        return self.lockout.probe(target, send, occasion)

    @property
    def _command(self) -> str:
        """The command that orders another attempt."""
        return f"etcd-py-agent apply {self.resource.name}"

    def _wait(self, comparison: Comparison, obstacles: Sequence[Probe]) -> ProbeError:
        """Note that the change waits, and return the error that says so."""
        names, waited_s = [], []
        for probe in obstacles:
            each = comparison.new.get(probe.target) or SavedTarget(Target("", probe.target), probe.target)
            names.append(probes.public_name(each.target))
            waited_s.append(self.memory.note_wait(each.digest, self.clock()))
        failures = tuple((probe.target, probe.address, probe.cause) for probe in obstacles)
        pause_s = probes.pause_s(min(waited_s))
        is_rejected = any(probe.is_rejected for probe in obstacles)
        return ProbeError(
            probes.describe_wait(obstacles), tuple(names), pause_s, failures, is_rejected=is_rejected
        )


def _untried(name: str) -> Probe:
    return Probe(name, ProbeResult.CANNOT_BE_TRIED, cause="nothing tries it here")


def _bare(saved: Mapping[str, SavedTarget]) -> dict[str, Target]:
    return {name: each.target for name, each in saved.items()}


def _is_open(saved: SavedTarget) -> bool:
    """Whether an unchanged target is to be tried: it has not been yet, or not all of it has worked."""
    target, probe = saved.target, saved.probe
    if target.plugin and not target.addresses:  # Its plugin warns of that.
        return False
    if probe is None or probes.is_unsent(probe) or NO_CONTAINER in probe.cause:
        return True
    return probe.result is not ProbeResult.CANNOT_BE_TRIED and bool(probe.cause)


def _with_probe(saved: SavedTarget, probe: Probe | None) -> SavedTarget:
    """Return the target with its latest probe, unless that has waited for a container and now fails.

    A saved failure would count as forced, and switch the target's health check off.
    """
    has_waited = saved.probe is not None and NO_CONTAINER in saved.probe.cause
    return saved if has_waited and probe and probe.result is ProbeResult.FAILS else saved.with_probe(probe)


def _awaits_password(probe: Probe) -> bool:
    """Whether the old login matters to a new login only if the server has begun to reject the old login."""
    return probes.is_unsent(probe) or (probe.is_rejected and probe.counts_against == "account")


def _decide(comparison: Comparison, probed: probes.Probed, *, is_forced: bool) -> probes.Decision:
    """Apply the rule to the probes. A loss of all keys counts as a changed target that has worked."""
    lost = [comparison.loss_of_keys] if comparison.loss_of_keys else []
    names = [probe.target for probe in lost]
    lost_rights = [Probe(name, ProbeResult.WORKS, cause=cause) for name, cause in probed.losses.items()]
    return probes.decide(
        [*lost, *probed.found.values(), *lost_rights],
        changed=[*names, *probed.required],
        worked=[*names, *probed.worked, *probed.newly_routed],
        is_forced=is_forced,
    )


def _standing(on_disk: Content, plan: Plan) -> Content:
    """Return the files that a plan replaces. What works with those before the first apply has worked here."""
    if on_disk.hash:
        return on_disk
    replaced = (action.dest for action in plan.actions if action.kind is ActionKind.REPLACE)
    return Content(files={dest: plan.target.files[dest] for dest in replaced})


def _contents_of(plan: Plan) -> dict[str, bytes]:
    """Return the plan's files by destination."""
    return {file.dest: file.content for file in plan.files}
