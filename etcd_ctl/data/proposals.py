"""The commands `proposal`: review the changes that `--propose` has made, and close them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, TypeVar

import click

from etcd_client import proposals as library
from etcd_client._tools.proposal_format import MAX_OPEN, Proposal
from etcd_client._tools.secrets import Secrets
from etcd_client.client import Client
from etcd_client.errors import FailedPrecondition, PermissionDenied
from etcd_client.proposals import NotOpen, Outdated, OwnProposal, Proposals, Review, Unverified
from etcd_client.types import to_bytes
from etcd_common.display import printable
from etcd_common.display.streams import echo, styled
from etcd_common.overrides import OF_VALUES, override_options
from etcd_common.times import local_time
from etcd_ctl.commandline import ARGUMENTS, Failure, confirm
from etcd_ctl.completion import complete_key
from etcd_ctl.data.confirmation import show_plan
from etcd_ctl.data.revert import is_revert_of_one_change
from etcd_ctl.data.secrets import SHOW_SECRETS, secrets_of
from etcd_ctl.data.value_diff import difference, echo_diff
from etcd_ctl.fleet.options import AGENTS_PREFIX, Delivery, with_delivery
from etcd_ctl.formats import Unsupported
from etcd_ctl.notes import NOTE, warn_of_lost_note
from etcd_ctl.output import write_json, write_table
from etcd_ctl.settings import Settings, with_settings

F = TypeVar("F", bound=Callable[..., Any])

_REMEDIES: dict[type[Exception], str] = {
    OwnProposal: "; ask another approver, or give --self-approve",
    Unverified: "; --unverified approves it anyway",
    Outdated: "; it must be proposed again",
}


def _one_proposal(command: F) -> F:
    number = click.argument("number", type=click.IntRange(1, 2**62))
    prefix = click.option(
        "--prefix", default="/", help="Look only below this directory; a token may need that."
    )
    return number(prefix(command))


@contextmanager
def _proposals(settings: Settings, prefix: str) -> Iterator[tuple[Client, Proposals]]:
    if settings.write_out not in ("simple", "json", "table"):
        raise Unsupported(settings.write_out)
    if not prefix.startswith("/"):
        raise Failure(f"{printable(prefix)}: expected a directory such as /shop/", ARGUMENTS)
    with settings.client(lasting=True) as client:
        yield client, Proposals(client, settings.user_name(), to_bytes(prefix))


@click.group(short_help="Review changes that wait for approval.")
def proposal() -> None:
    """Changes that wait for approval: list, show, approve, reject, withdraw, roles.

    `put`, `del`, `edit`, `apply`, `copy` and `revert` make them with --propose.

    \b
    Examples:
      etcd-pyctl put /shop/pool 50 --propose -m 'more connections'
      etcd-pyctl proposal show 1204
      etcd-pyctl proposal approve 1204
    """


@proposal.command("list")
@click.argument("prefix", default="/", shell_complete=complete_key)
@with_settings
def list_(settings: Settings, *, prefix: str) -> None:
    """List the open proposals that you may read, the oldest first.

    \b
    Example:
      etcd-pyctl proposal list /shop/
    """
    with _proposals(settings, prefix) as (_, proposals):
        found, total = proposals.open()
        documents = [_document(proposals.review(each)) for each in found]
    if settings.write_out == "json":
        write_json(documents)
    elif documents:
        write_table(("NUMBER", "STATE", "PROPOSER", "FOLDER", "KEYS", "NOTE"), map(_row, documents))
    else:
        echo("no proposal is open")
    if total > MAX_OPEN:
        echo(f"Warning: {total} proposals are open; these are the oldest", err=True)


def _row(document: dict[str, Any]) -> list[str]:
    proposer = document["proposer"] or "(cannot be verified)"
    cells = document["number"], document["state"], proposer, document["folder"], len(document["keys"])
    return [printable(str(each)) for each in (*cells, document["note"])]


@proposal.command()
@_one_proposal
@SHOW_SECRETS
@with_settings
def show(settings: Settings, *, number: int, prefix: str, show_secrets: bool) -> None:
    """Show the proposer, the note and the diff of a proposal.

    The exit status is 1 if it cannot be approved, because it is outdated or invalid.

    \b
    Example:
      etcd-pyctl proposal show 1204
    """
    with _proposals(settings, prefix) as (client, proposals):
        review = proposals.review(proposals.get(number))
        secrets = secrets_of(client, show_secrets)
        if settings.write_out == "json":
            write_json(_document(review, secrets))
        else:
            _show(review, secrets)
        proposals.check_current(review)


def _show(review: Review, secrets: Secrets) -> None:
    made, time = review.proposal, review.proposer.time
    facts = {
        "proposer": str(review.proposer),
        "time": local_time(time) if time else "",
        "folder": printable(made.folder),
        "note": printable(made.note),
        "digest": made.digest,
    }
    echo(styled(f"proposal {made.number}", bold=True))
    echo(*(f"{name + ':':<10}{text}" for name, text in facts.items() if text))
    show_plan(review.changes)
    for each in review.changes:
        echo_diff(difference(each.key, (each.old_value, each.value), ("now", "proposed"), secrets))
        if each.value is not None and each.value == each.old_value:
            echo(f"# {printable(each.key)}: has this value already")
        if each.value is not None and each.key in review.leased:
            echo(f"# {printable(each.key)}: keeps its lease, and expires with it")


def _document(review: Review, secrets: Secrets | None = None) -> dict[str, Any]:
    """A proposal as a document for programs, as in `log`. Without `secrets` it has no values."""

    def text(content: bytes) -> str:
        return content.decode("utf-8", "backslashreplace")

    keys: list[dict[str, Any]] = []
    for each in review.changes:
        keys.append({"key": text(each.key), "change": each.sign, "outdated": each.key in review.outdated})
        if secrets is not None:
            for name, value in (("before", each.old_value), ("after", each.value)):
                keys[-1][name] = None if value is None else text(secrets.masked(each.key, value))
    made, time = review.proposal, review.proposer.time
    return {
        "number": made.number,
        "state": "invalid" if made.problem else "outdated" if review.outdated else "open",
        "problem": made.problem and made.problem.value,
        "proposer": review.proposer.user or None,
        "time": time and time.isoformat(),
        "folder": text(made.folder),
        "note": made.note,
        "digest": made.digest,
        "keys": keys,
    }


@proposal.command()
@_one_proposal
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--digest", help="Only if the proposal has this digest, as `show` prints it.")
@click.option("--self-approve", is_flag=True, help="Although it is your own proposal. The log says so.")
@click.option("--unverified", is_flag=True, help="Although its proposer cannot be verified. The log says so.")
@SHOW_SECRETS
@NOTE
@override_options(*OF_VALUES)
@with_settings
@with_delivery
def approve(
    settings: Settings,
    *,
    number: int,
    prefix: str,
    yes: bool,
    digest: str | None,
    self_approve: bool,
    unverified: bool,
    show_secrets: bool,
    note: str,
    delivery: Delivery,
) -> None:
    """Show a proposal, ask, and make its changes in one transaction.

    Nothing is written if the proposal or one of its keys has changed since it was made.

    \b
    Example:
      etcd-pyctl proposal approve 1204 -m 'checked on web-1'
    """
    with _proposals(settings, prefix) as (client, proposals):
        with _refusals("approve", number):
            review = proposals.review(proposals.get(number))
            if digest not in (None, review.proposal.digest):
                raise FailedPrecondition(f"proposal {number} has the digest {review.proposal.digest}")
            delivery = replace(delivery, is_restore=is_revert_of_one_change(client, review.proposal))
            delivery.guard(client, review.changes)
            if not (yes and settings.write_out == "json"):
                _show(review, secrets_of(client, show_secrets))
            proposals.check_approval(review, own=self_approve, unverified=unverified)
        permits = delivery.permits(client, review.changes)
        delivery.before(client, review.changes, review.proposal)
        confirm(f"Approve proposal {number}?", yes=yes, otherwise="--yes")
        with _refusals("approve", number):
            revision = proposals.approve(
                review, own=self_approve, unverified=unverified, comment=note, beside=permits
            )
        _closed(settings, review.proposal, "approved", revision)
        warn_of_lost_note(client, note or review.proposal.note)
        delivery.after(client, review.changes, revision)


@proposal.command()
@_one_proposal
@NOTE
@with_settings
def reject(settings: Settings, *, number: int, prefix: str, note: str) -> None:
    """Close a proposal without its changes, as an approver.

    \b
    Example:
      etcd-pyctl proposal reject 1204 -m 'the database takes only 40'
    """
    with _proposals(settings, prefix) as (client, proposals), _refusals("reject", number):
        found = proposals.get(number)
        _closed(settings, found, "rejected", proposals.reject(found, comment=note))
        warn_of_lost_note(client, note)


@proposal.command()
@_one_proposal
@NOTE
@with_settings
def withdraw(settings: Settings, *, number: int, prefix: str, note: str) -> None:
    """Close your own proposal without its changes.

    \b
    Example:
      etcd-pyctl proposal withdraw 1204
    """
    with _proposals(settings, prefix) as (client, proposals), _refusals("withdraw", number):
        found = proposals.get(number)
        _closed(settings, found, "withdrawn", proposals.withdraw(found, comment=note))
        warn_of_lost_note(client, note)


def _closed(settings: Settings, closed: Proposal, state: str, revision: int) -> None:
    if settings.write_out == "json":
        write_json({"number": closed.number, "state": state, "revision": revision})
    else:
        echo(f"proposal {closed.number} was {state} at revision {revision}")


@contextmanager
def _refusals(verb: str, number: int) -> Iterator[None]:
    try:
        yield
    except (FailedPrecondition, NotOpen) as error:
        raise Failure(f"{error}; nothing was written{_REMEDIES.get(type(error), '')}") from None
    except PermissionDenied:
        role = "proposer" if verb == "withdraw" else "approver"
        raise Failure(
            f"this user may not {verb} proposal {number}: that needs the {role}'s role for its directory; "
            "see `etcd-pyctl proposal roles`"
        ) from None


@proposal.command()
@click.argument("prefix", shell_complete=complete_key)
@click.option("--name", help="The roles are NAME-reader, NAME-proposer, NAME-approver.  [default: of PREFIX]")
@click.option(
    "--group", "groups", multiple=True, help="A rollout group that the approver steers.  [default: all]"
)
@click.option("--pipeline", is_flag=True, help="Let the proposer use --check and --wait.")
@AGENTS_PREFIX
@with_settings
def roles(
    settings: Settings,
    *,
    prefix: str,
    name: str | None,
    groups: tuple[str, ...],
    pipeline: bool,
    agents_prefix: str,
) -> None:
    """Print the commands that create the roles for PREFIX.

    A reader, such as an agent, reads the keys and their proposals. A proposer also writes proposals. Only an
    approver writes the keys, and steers rollouts; that is also the role of a pipeline that runs `apply`. With
    -w json the roles are in the form of `auth export`.

    \b
    Example:
      etcd-pyctl proposal roles /shop/ | ETCDCTL_USER=root:PASSWORD sh -e
    """
    from etcd_client.admin.access import Access, written
    from etcd_client.admin.permissions import Permission, Span
    from etcd_client.internal_keys import STATEMENTS
    from etcd_client.ops import prefix_of
    from etcd_ctl.data.last_apply import record_key
    from etcd_fleet.operator.roles import to_follow, to_steer

    name = name or "-".join(re.findall(r"\w+", prefix)) or "all"
    if name.startswith("-") or not (name + prefix + agents_prefix).isprintable():
        raise Failure("expected printable names, and no dash at the start of --name", ARGUMENTS)
    found = {f"{name}-{role}": each for role, each in library.roles(to_bytes(prefix)).items()}
    found[f"{name}-approver"] += to_steer(agents_prefix, groups)
    for records in (record_key(to_bytes(prefix)), *(to_bytes(top + prefix) for top in STATEMENTS)):
        found[f"{name}-approver"].append(Permission("readwrite", Span(*prefix_of(records))))
    found[f"{name}-reader"] += (Permission("read", Span(*prefix_of(f"{top}/"))) for top in STATEMENTS)
    if pipeline:
        found[f"{name}-proposer"] += to_follow(agents_prefix)
    if settings.write_out == "json":
        write_json({"roles": written(Access(roles={n: frozenset(p) for n, p in found.items()}))["roles"]})
        return
    for role, permissions in found.items():
        echo(shlex.join(["etcd-pyctl", "role", "add", role]))
        for each in permissions:
            grant = ["grant-permission", role, each.kind, each.span.key.decode(), "--prefix"]
            echo(shlex.join(["etcd-pyctl", "role", *grant]))
