"""``plan --proposal``: the change of a proposal, read with the agent's own credentials."""

from __future__ import annotations

from etcd_agent.apply.preview import Change
from etcd_agent.cli.terminal import echo
from etcd_agent.errors import ConfigError, GuardError, StoreError, printable
from etcd_agent.fleet.plans import change_of
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.certificate_user import user_of
from etcd_client import Client, EtcdError, PermissionDenied
from etcd_client.errors import FailedPrecondition
from etcd_client.proposals import NotOpen, Proposals

_REMEDY = "the agent needs the reader's role of `etcd-pyctl proposal roles` for the proposal's directory"


def proposed_change(config: AgentConfig, client: Client, number: int) -> Change:
    """Read the change of a proposal, and print whose it is.

    Raises GuardError if it cannot be approved, ConfigError and StoreError.
    """
    if config.backend.type == "etcd":
        raise ConfigError('--proposal: proposals are keys of v3, and this agent has backend = "etcd"')
    proposals = Proposals(client, user_of(config.credentials))
    try:
        review = proposals.review(proposals.get(number))
        proposals.check_current(review)
    except NotOpen as error:
        raise ConfigError(f"--proposal: {error}") from None
    except PermissionDenied as error:
        raise ConfigError(f"--proposal: {error}; {_REMEDY}") from None
    except FailedPrecondition as error:
        raise GuardError(str(error)) from None
    except EtcdError as error:
        raise StoreError(f"store: {error}") from error
    note = f"; note: {printable(review.proposal.note)}" if review.proposal.note else ""
    echo(f"proposal {number}; proposer: {review.proposer}{note}", err=True)
    return change_of(review.proposal)
