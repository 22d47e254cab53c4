"""Which versions become the last good ones, and how they are recorded. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from etcd_agent.fleet.decision import Decision
from etcd_agent.fleet.definitions import is_rolling_out, text_of
from etcd_agent.fleet.observed import ObservedState, Tally
from etcd_agent.fleet.records import MOST_NAMES, HostState, LastGood, Result, Version
from etcd_agent.fleet.subtrees import KeySubtree, subtree_of, templates_top

UNDO_DEPTH = 5
"""So many earlier versions of a subtree are recorded."""
_ABSENT_HOSTS = 100
UNTESTED = "no living host has run all of the change"


def finish(out: Decision, tally: Tally) -> bool:
    """End the rollout with the version that the hosts run, unless a part of it has run nowhere."""
    observed, done = out.observed, {*tally.tested, *tally.untouched}
    lacking = [name for name, each in observed.statuses.items() if each.is_change and name not in done]
    versions, untested = _run_by(observed, done)
    untested |= {subtree_of(key).top for key in observed.targets} - versions.keys()
    is_doubted = untested & observed.tops(lacking) or (untested & versions.keys() and tally.dead)
    needs_test = lacking or (tally.dead and not tally.has_passed and not out.state.last_good)
    if is_doubted or (needs_test and not tally.tested):
        return False
    is_completed = bool(tally.tested or tally.dead)
    if tally.tested or not untested & versions.keys():
        _accept_all(out, versions.values(), done, out.progress.number if is_completed else 0)
    out.clear_exposures(observed.exposures)
    _forget_absent_hosts(out)
    failed = (*out.progress.failed, *observed.hosts(tally.left))[:MOST_NAMES]
    out.update(known_hosts=len(observed.statuses), failed=failed)
    without = len(tally.failed) + len(tally.refusing) + len(tally.left)
    if is_completed:
        out.end(Result.COMPLETED, f"{without} of {tally.hosts} hosts did not apply it" if without else "")
    else:
        out.end(Result.WITHDRAWN, "the files are the last good ones again")
    return True


def _forget_absent_hosts(out: Decision) -> None:
    """Hosts that come and go would leave records without end. One that returns keeps its templates."""
    living = set(map(templates_top, out.observed.statuses))
    absent = [
        each[0] for top, each in out.state.last_good.items() if top.startswith("@") and top not in living
    ]
    if len(absent) > _ABSENT_HOSTS + len(living):
        for version in absent:
            out.write("good", version.subtree)


def accept_without_rollout(out: Decision) -> None:
    """A change of urgent keys or of no file, once all hosts have seen it; and what only new hosts have."""
    observed, statuses = out.observed, out.observed.statuses
    done = {name for name in observed.current if statuses[name].state == HostState.DONE}
    is_agreed = all(
        name in observed.current and not statuses[name].is_change for name in statuses.keys() - done
    )
    # Hosts with different urgent keys name a subtree apart, so none can tell that the others are behind.
    names = {(subtree_of(key).top, observed.latest[key].name) for key in observed.subtrees(done)}
    if is_agreed and len(names) == len(dict(names)) and not out.progress.is_open:
        versions, untested = _run_by(observed, done)
        if not untested:
            _accept_all(out, versions.values(), done)
            return
    if not out.state.last_good and observed.exposures.keys() - statuses.keys():
        return  # any of its subtrees may be on trial there
    on_trial = observed.tops(observed.exposures.keys() & statuses.keys())
    others = [name for name in statuses if name not in observed.exposures and statuses[name].applied]
    for status in map(statuses.__getitem__, others):
        for key, version in status.subtrees.items():
            top = subtree_of(key).top
            is_new = top not in out.state.last_good and top not in on_trial
            if is_new and status.applied.get(top) == version.name:
                _accept(out, replace(version, subtree=key))
    _accept_known_templates(out, others)


def _accept_known_templates(out: Decision, members: list[str]) -> None:
    """Those of a new host, and of one that was away while most hosts tested them."""
    state, statuses = out.state, out.observed.statuses
    goods = [state.last_good.get(templates_top(name), (Version(),))[0] for name in statuses]
    usual, count = Counter(text_of(each.name) for each in goods).most_common(1)[0] if goods else ("", 0)
    number = max((each.rollout for each in goods if text_of(each.name) == usual), default=0)
    for member in members:
        top, present = templates_top(member), statuses[member].template
        good, applied = state.last_good.get(top, (Version(),))[0], statuses[member].applied.get(top, "")
        if not good.name:
            if "." in applied and (text_of(applied) == usual or not is_rolling_out(out.progress, applied)):
                _accept(out, Version(applied, subtree=KeySubtree(top).id))
        elif (
            text_of(present) == usual != text_of(good.name)
            and 2 * count > len(goods)
            and number > good.rollout
        ):
            _accept(out, replace(good, name=present), number)


def _run_by(observed: ObservedState, members: Iterable[str]) -> tuple[dict[str, Version], set[str]]:
    """The newest versions that these members run, by top; and the changed tops that none of them can have
    tested, because a layer hides the change or the service does not run."""
    newest: dict[str, Version] = {}
    tested = set()
    for status in map(observed.statuses.__getitem__, sorted(members)):
        for key, each in status.subtrees.items():
            known = newest.get(top := subtree_of(key).top)
            if not known or (bool(each.urgent), each.revision) > (bool(known.urgent), known.revision):
                newest[top] = replace(each, subtree=key)
            if top not in status.shadowed and not status.error:
                tested.add(top)
    changed = {top for top, each in newest.items() if each.name != observed.state.good_name(top)}
    return newest, changed - tested


def _accept_all(out: Decision, versions: Iterable[Version], members: Iterable[str], rollout: int = 0) -> None:
    for version in versions:
        _accept(out, version, rollout)
    for member in members:
        if (name := out.observed.statuses[member].template) not in ("", out.state.good_template(member)):
            _accept(out, Version(name, subtree=KeySubtree(templates_top(member)).id), rollout)


def _accept(out: Decision, version: Version, rollout: int = 0) -> None:
    """Without a rollout it takes the place of the last good one, so an undo leads to the one before."""
    known = out.state.last_good.get(subtree_of(version.subtree).top, ())
    head = known[0] if known else Version()
    has_other_urgent_keys = version.urgent not in ("", head.urgent)
    if (head.subtree, head.name) != (version.subtree, version.name) or has_other_urgent_keys:
        earlier = known if rollout and rollout != head.rollout else known[1:]
        record(out, known, (replace(version, applied="", rollout=rollout or head.rollout), *earlier))


def record(out: Decision, known: Sequence[Version], versions: Sequence[Version]) -> None:
    """Replace the versions of a subtree; the first one is the last good one."""
    head, before = (*versions, Version())[:2]
    older = tuple(versions[2 : 1 + UNDO_DEPTH])
    out.write("good", head.subtree, document=LastGood(head, head.rollout, before, older))
    if known and known[0].subtree != head.subtree:
        out.write("good", known[0].subtree)
