"""Proposals for the page, with the library that `etcd-pyctl proposal` uses."""

from __future__ import annotations

from etcd_client import changeset
from etcd_client._tools.proposal_format import (
    MAX_KEYS,
    MAX_SIZE_BYTES,
    Proposal,
    caveat_of,
    stored_prefix,
)
from etcd_client.changeset import KeysChanged
from etcd_client.errors import FailedPrecondition
from etcd_client.proposals import Proposals, Proposer, Review
from etcd_ctl.console.asking import Document, Question
from etcd_ctl.console.writes import guard_changes, guarded, permits_of
from etcd_ctl.data.revert import is_revert_of_one_change
from etcd_fleet.operator.guarding import Refused
from etcd_fleet.protocol.wording import Wording


def _library(question: Question) -> Proposals:
    return Proposals(question.client, question.user or None)


def _summary(proposal: Proposal, proposer: Proposer) -> Document:
    problem = proposal.problem and Wording[f"PROPOSAL_{proposal.problem.name}"]
    return {
        "number": str(proposal.number),
        "key": proposal.key,
        "firstKey": proposal.changes[0].key if proposal.changes else proposal.folder,
        "keyCount": len(proposal.changes),
        "note": proposal.note,
        "proposer": proposer.user,
        "timeS": proposer.time.timestamp() if proposer.time else 0,
        "problem": problem and problem(keys=MAX_KEYS, bytes=MAX_SIZE_BYTES),
    }


def answer_proposals(question: Question) -> Document:
    """List the oldest proposals (key changes that await approval) that the user may read, and
    count all open ones.
    """
    library = _library(question)
    found, total = library.open() if question.readable(stored_prefix(b"/")) else ([], 0)
    keys = {each.key for proposal in found for each in proposal.changes if question.may_read(each.key)}
    revisions = {key: kv.mod_revision for key, kv in changeset.stored(question.client, keys).items()}

    def row(proposal: Proposal) -> Document:
        known = (each for each in proposal.changes if each.key in keys)
        is_outdated = any(revisions.get(each.key, 0) != each.mod_revision for each in known)
        return _summary(proposal, library.proposer(proposal)) | {"isOutdated": is_outdated}

    return {"open": list(map(row, found)), "total": total}


def _guard(question: Question, review: Review) -> bool:
    """Run the safety checks for writes on a proposal's key changes, and raise Refused if a check fails.

    Returns whether the proposal does nothing but revert one earlier write.
    """
    is_restore = is_revert_of_one_change(question.client, review.proposal)
    guard_changes(question, review.changes, is_restore=is_restore)
    return is_restore


def answer_proposal(question: Question) -> Document:
    """Return the details of the proposal `number` for its reviewer: its summary and its changes.

    The field `obstacle` tells why a valid proposal cannot be approved now.
    """
    library = _library(question)
    review, obstacle = library.review(library.get(int(question["number"]))), ""
    try:
        if not review.proposal.problem:
            library.check_current(review)
            _guard(question, review)
    except (FailedPrecondition, Refused) as error:
        obstacle = str(error)
    caveat = caveat_of(review.proposer.user, question.user)
    return _summary(review.proposal, review.proposer) | {
        "changes": review.changes,
        "leased": review.leased,
        "obstacle": obstacle,
        "caveat": caveat and caveat.name,
    }


def answer_propose(question: Question) -> str:
    """Submit the request's key `changes` as a proposal for someone to approve, and return the
    proposal's number.

    If the same proposal is already open, its number is returned. Raises KeysChanged if one of the keys was
    written after the web page read it.
    """
    changes = guarded(question)
    present = changeset.stored(question.client, (each.key for each in changes))
    revisions = {key: kv.mod_revision for key, kv in present.items()}
    if changed := [each.key for each in changes if revisions.get(each.key, 0) != each.mod_revision]:
        raise KeysChanged(changed)
    return str(_library(question).propose(changes, note=question["note"], reuse=True))


def answer_close(question: Question) -> None:
    """Approve, reject or withdraw the proposal with the request's `number`, as the request's `verb` says.

    A proposal's content cannot change under the same number, so this acts on exactly what the user has seen.
    """
    library, comment = _library(question), question["comment"]
    proposal = library.get(int(question["number"]))
    if question["verb"] == "approve":
        review, caveat = library.review(proposal), question.fields.get("caveat")
        permits = permits_of(question, review.changes, is_restore=_guard(question, review))
        library.approve(
            review, own=caveat == "OWN", unverified=caveat == "UNVERIFIED", comment=comment, beside=permits
        )
    else:
        {"reject": library.reject, "withdraw": library.withdraw}[question["verb"]](proposal, comment=comment)
