"""A member's proposals about itself: its name and client URLs, and the alarm for exceeded space.

A member that has just started is not ready until its own name and client URLs are applied. This shows that it
reaches a quorum and that its log works, and makes its URLs known (etcd: server/etcdserver/server.go
publishV3).
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.proposals import ALARM, MEMBER_ATTRIBUTES
from etcd_server.services.turn.state import MemberState


class Publication:
    """Proposes the name, client URLs and space alarm of one member, and repeats that until it is applied."""

    def __init__(self, state: MemberState) -> None:
        self._state = state
        self.is_published = False
        self._is_publishing = False
        self._is_raising_alarm = False

    def propose(self) -> None:
        """Propose what is not applied yet; called while a leader is known."""
        state, machine = self._state, self._state.machine
        if not self.is_published and not self._is_publishing and machine.applied_term == state.header.term:
            self._publish()
        self.raise_alarm()

    def raise_alarm(self) -> None:
        """Propose the alarm for exceeded space if requests wait for it."""
        state = self._state
        if state.alarm_waiters and not self._is_raising_alarm:
            self._is_raising_alarm = True
            alarm = rpc_pb2.AlarmRequest(
                action=rpc_pb2.AlarmRequest.ACTIVATE,
                memberID=state.settings.member_id,
                alarm=rpc_pb2.NOSPACE,
            )
            state.propose(ALARM, alarm, self._alarm_applied, SELF)

    def _publish(self) -> None:
        """Propose the member's name and client URLs. If they are unchanged no proposal is needed, so that a
        member can also restart on a full disk."""
        settings = self._state.settings
        known = self._state.machine.members.get(settings.member_id)
        if known is None:
            return  # The entry that adds this member is not applied yet.
        if (known.name, tuple(known.clientURLs)) == (settings.member_name, settings.client_urls):
            self.is_published = True
            return
        attributes = command_pb2.MemberAttributes(
            member_id=settings.member_id, name=settings.member_name, client_urls=settings.client_urls
        )
        self._is_publishing = True
        self._state.propose(MEMBER_ATTRIBUTES, attributes, self._attributes_applied, SELF)

    def _attributes_applied(self, outcome: object) -> None:
        self.is_published = not isinstance(outcome, errors.EtcdError)
        self._is_publishing = False

    def _alarm_applied(self, outcome: object) -> None:
        """Refuse the waiting requests, even if the alarm could not be raised."""
        state = self._state
        self._is_raising_alarm = False
        waiting, state.alarm_waiters = state.alarm_waiters, []
        for waiter in waiting:
            state.answer(waiter, errors.NoSpace())
