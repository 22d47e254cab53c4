"""Answers the question what a value would change on this host, before the value is put.

    <prefix>/request/<id>         {key, value}, both in base64; written by the console, with a lease
                                  or {changes: [{key, value}]}, where a value of null is a deletion
                                  or {proposal, number}: the key of a proposal in base64, and its number
                                  each may have {prefix, exclude}: the keys whose values are to be masked
                                  and {has_permit: true}: the write will permit its deletions
    <prefix>/group/<group>/<id>   the same, for the hosts of one group, with only the keys that they read
    <prefix>/answer/<host>/<id>   {resources: [{name, diff, error}]}, with a lease of ``ANSWER_TTL_S``
                                  a resource has fails_anyway if it has the same error without the change
                                  and with whole files by_hand: a line for each edited or stray file

A host whose resources do not read the key does not answer. For a resource that shares keys with a
sensitive one, an answer has no diff, and only the public part of an error. Declared secrets are masked. The
host reads a proposal with its own permissions, because all agents can read a request.
"""

from __future__ import annotations

import json
import logging
import random
import shlex
import threading
from base64 import b64decode
from collections import defaultdict
from collections.abc import Callable, Collection
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Any

from etcd_agent.apply.applier import GroupHolds, ResourceApplier
from etcd_agent.apply.preview import Change, Preview, preview_of, readers
from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.fleet.own_faults import fails_anyway
from etcd_agent.model.probe import LOGINS_LABEL, REHEARSAL
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.process.backoff import backoff_s
from etcd_agent.store.follower import Store, declared_secrets, grant_command, read_resource
from etcd_agent.store.keyspace import key_text
from etcd_agent.store.permits import Permits
from etcd_agent.store.public_errors import public_error
from etcd_client import EtcdError, EventKind, Follow, KeyValue, Listing, PermissionDenied
from etcd_client._tools.proposal_format import Proposal, decode, folder_of, stored_prefix
from etcd_client.internal_keys import PROPOSALS
from etcd_fleet.protocol.codec import load, parse_object
from etcd_fleet.protocol.exclusion import Exclusion
from etcd_fleet.protocol.paths import PLAN_PARTS, host_key, plan_part, plan_requests
from etcd_fleet.protocol.records import MAX_ERROR
from etcd_fleet.protocol.reports import changes_by_hand
from etcd_fleet.protocol.subtrees import overlap

logger = logging.getLogger(__name__)

ANSWER_TTL_S = 60
MAX_DIFF = 16_000
"""Characters for each resource: thousands of hosts may answer one request."""
MAX_RESOURCES = 20
_MOST_BY_HAND = 20
_MAX_BACKOFF_S = 15.0
"""Less than `--check` waits, so that it works right after a permission is granted."""


def requests_prefix(config: AgentConfig) -> str:
    """Return the prefix of the requests: those for the host's group, or those for all agents."""
    return plan_requests(config.plan.prefix, config.plan.group)


def answers_prefix(config: AgentConfig) -> str:
    """Return the prefix of this host's answers."""
    return f"{host_key(f'{config.plan.prefix}/answer', config.host_id)}/"


def parse_request(value: bytes) -> Change | None:
    """Return the change in a request with values; None if the request is not valid."""
    document = parse_object(value)
    values, deleted = {}, []
    try:
        for change in document.get("changes", [document]):
            key = key_text(b64decode(change["key"], validate=True))
            if change["value"] is None and change is not document:
                deleted.append(key)
            else:
                values[key] = b64decode(change["value"], validate=True)
    except (KeyError, TypeError, ValueError):
        return None
    return Change(values, tuple(deleted))


def parse_proposal_request(value: bytes) -> tuple[bytes, int] | None:
    """Return the key and the number of the proposal that a request names, or None."""
    document = parse_object(value)
    try:
        key, number = b64decode(document["proposal"], validate=True), int(document["number"])
    except (KeyError, TypeError, ValueError, OverflowError):
        return None
    return (key, number) if key.startswith(stored_prefix(b"/")) else None


def change_of(proposal: Proposal) -> Change:
    """Return the puts and deletions of a proposal."""
    values = {key_text(change.key): change.value for change in proposal.changes if change.value is not None}
    return Change(values, [key_text(change.key) for change in proposal.changes if change.value is None])


def document_of(preview: Preview, *, has_secrets: bool) -> dict[str, Any]:
    """Return one resource's part of an answer: its diff and its error, cut short and without secrets."""
    plan, error = preview.plan, str(preview.error or preview.held)
    if plan is None:
        text = ""
    elif preview.resource.secrecy.is_on:  # "No file changes" would confirm a guess of a sealed value.
        text = "# the resource has sealed values: which files change is not shown\n"
    elif has_secrets:
        text = "".join(
            f"# {action.dest}: {action.kind} (sensitive, content not shown)\n" for action in plan.actions
        )
        text += "".join(f"# warning: {each}\n" for each in plan.warnings if each.startswith(LOGINS_LABEL))
    else:
        text = preview.diff(plan)
    omitted = len(text) - MAX_DIFF
    text = text[:MAX_DIFF]
    if has_secrets:
        error = public_error(error, sensitive=True, is_store_replaced=False)
    error = error[:MAX_ERROR]
    if preview.undeclared:
        error = preview.undeclared.masked(error)
    if omitted > 0:
        text += f"\n# {omitted} more characters are not shown\n"
    if plan is not None:
        report = "".join(f"# {each}\n" for each in plan.warnings if each.startswith(f"{REHEARSAL}: "))
        text += report[:MAX_DIFF]
    return {
        "name": preview.resource.name,
        "diff": text,
        "error": error or preview.waits[:MAX_ERROR],
    }


def _denial(config: AgentConfig) -> str:
    """Return the error for an agent that lacks the permissions for plans, with its remedy."""
    remedy = "`etcd-py-agent roles` on the host prints what to grant"
    if command := grant_command(config, [requests_prefix(config).removesuffix("/")]):
        answers = shlex.quote(f"{config.plan.prefix}/answer/")
        remedy = f"an administrator permits it with `{command} --write {answers}`"
    return f"the agent's user may not answer requests for plans: {remedy}"


class PlanResponder:
    """Follows the requests in a thread of its own, and answers one at a time, until ``close``.

    ``new_applier`` is called for each request, because a plan claims the destinations of its files, which
    must affect neither real passes nor other plans. ``denial`` names a missing permission, until a request
    has been handled. ``overwritten_edits`` is that of the applier of the real passes.
    """

    def __init__(
        self,
        config: AgentConfig,
        store: Store,
        new_applier: Callable[[], ResourceApplier],
        group_holds: GroupHolds | None = None,
        overwritten_edits: Callable[[Resource], Collection[str]] = lambda resource: (),
    ) -> None:
        self.denial = ""
        self._config = config
        self._store = store
        self._new_applier = new_applier
        self._group_holds = group_holds
        self._overwritten_edits = overwritten_edits
        self._probes: defaultdict[str, ProbeMemory] = defaultdict(ProbeMemory)
        self._closing = threading.Event()
        self._follow = Follow(store.client, requests_prefix(config))
        threading.Thread(target=self._run, name="plans", daemon=True).start()

    def close(self) -> None:
        """Stop answering. It does not wait for the thread."""
        self._closing.set()
        self._follow.cancel()

    def _run(self) -> None:
        """Answer the stored requests and each new one until ``close``; retry after errors."""
        failures = 0
        while not self._closing.is_set():
            try:
                for item in self._follow:
                    failures = 0
                    if isinstance(item, Listing):
                        requests = list(item.kvs)
                    else:
                        requests = [event.kv for event in item.events if event.kind is EventKind.PUT]
                    for request in requests:
                        self._answer(request)
                        self.denial = ""
                return
            except Exception as error:  # any error: later requests must still be answered
                failures += 1
                if self._closing.is_set():
                    return
                self.denial = _denial(self._config) if isinstance(error, PermissionDenied) else ""
                if failures == 1:
                    text = self.denial or str(error)
                    logger.warning("plans: %s; tried again", text, exc_info=not isinstance(error, EtcdError))
                delay_s = backoff_s(self._config.backend.retry, failures, random.random)
                self._closing.wait(min(delay_s, _MAX_BACKOFF_S))

    def _answer(self, request: KeyValue) -> None:
        """Write this host's answer to a request, unless the change concerns none of its resources."""
        config, client = self._config, self._store.client
        # The request may have been withdrawn while earlier ones were answered.
        if client.get(request.key) is None:
            return
        value = request.value
        if parse_object(value).get("in_parts"):
            parts = (client.get(plan_part(request.key, number)) for number in range(PLAN_PARTS))
            value = b"".join(part.value for part in parts if part)
        has_permit = parse_object(value).get("has_permit") is True
        plan = partial(self._plan, exclusion=load(Exclusion, value), has_permit=has_permit)
        if named := parse_proposal_request(value):
            documents = self._plan_proposal(*named, plan)
        else:
            documents = plan(parse_request(value) or Change())
        if documents:
            key = answers_prefix(config).encode() + request.key.removeprefix(requests_prefix(config).encode())
            answer = json.dumps({"resources": documents}, separators=(",", ":"))
            client.put(key, answer, lease=client.lease(ANSWER_TTL_S).lease_id)

    def _plan_proposal(
        self, key: bytes, number: int, plan: Callable[[Change], list[dict[str, Any]]]
    ) -> list[dict[str, Any]]:
        """Plan a proposal if it is still the one that was asked about, or say that it may not be read."""
        try:
            found = self._store.client.get(key)
        except PermissionDenied:
            place = key_text(folder_of([key]))
            top = place.removeprefix(PROPOSALS).removesuffix("/")
            error = f"not checked: this agent may not read the proposals below {place}"
            if command := grant_command(self._config, [place.removesuffix("/")]):
                error += f"; an administrator permits it with `{command}`"
            return [
                {"name": resource.name, "diff": "", "error": error[:MAX_ERROR]}
                for resource in self._config.resources
                if any(overlap(top, root) for root in resource.ranges)
            ][:MAX_RESOURCES]
        return plan(change_of(decode(found))) if found and found.mod_revision == number else []

    def _plan(self, change: Change, exclusion: Exclusion, *, has_permit: bool) -> list[dict[str, Any]]:
        """Return the answer of each resource that reads a key of the change."""
        config = self._config
        resources = {resource.name: resource for key in change.keys for resource in readers(config, key)}
        if not resources:
            return []
        declared = declared_secrets(self._store).with_undeclared()
        applier = self._new_applier()
        applier.honour(Permits(self._store.client, change.deleted if has_permit else ()))
        read = partial(read_resource, self._store, config.schema_prefix)
        try:
            documents = []
            for resource in list(resources.values())[:MAX_RESOURCES]:
                plan = partial(
                    preview_of,
                    applier,
                    replace(resource, secrecy=copy(resource.secrecy)),  # A mere question leaves no mark.
                    read,
                    declared=declared,
                    through_store=self._probes[resource.name],
                    group_holds=self._group_holds,
                    exclusion=exclusion,
                )
                preview = plan(change)
                has_secrets = applier.has_secrets(preview.resource)
                documents.append(document_of(preview, has_secrets=has_secrets))
                if resource.has_whole_files and preview.plan:
                    warnings = [*preview.plan.warnings, *self._overwritten_edits(resource)]
                    found = changes_by_hand({"drift": applier.edited(resource), "warnings": warnings})
                    documents[-1]["by_hand"] = found[:_MOST_BY_HAND]
                if has_secrets and (
                    reason := str(preview.error or preview.held)
                ):  # The answer refers to the log.
                    for secrets in filter(None, (preview.hidden, preview.undeclared)):
                        reason = secrets.masked(reason)
                    logger.info("%s: a planned change is refused: %s", resource.name, reason)
                if fails_anyway(preview, applier, partial(plan, Change(), probe=False)):
                    documents[-1]["fails_anyway"] = True
            return documents
        finally:
            applier.stop()
