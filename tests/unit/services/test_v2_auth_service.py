"""Users and roles of the v2 API. Most answers are compared with etcd (tests/conformance/test_auth_v2.py)."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.errors import AuthenticationFailed, EtcdError, PermissionDenied, TooManyRequests
from etcd_server.api.proto.v2_pb2 import V2AuthRequest, V2LoginRequest, V2Request, V2Response
from etcd_server.machine.v2.users import USERS_ROOT, Permissions, Role
from etcd_server.services.access.passwords import FREE_FAILURES
from etcd_server.services.rpc.v2.auth import DELETE, GET, LOGIN, PUT
from etcd_server.services.rpc.v2.keys import WATCH
from etcd_server.services.turn.caller import BY_MEMBER, Caller, CallerKind
from tests.member import Member

GUEST = Caller(CallerKind.V2, signature=BY_MEMBER)
ALICE = Caller(CallerKind.V2, user="alice", signature=BY_MEMBER)


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    member = Member(tmp_path, bcrypt_cost=4)
    yield member
    member.close()


def ask(member: Member, path: str, name: str, **document: Any) -> tuple[int, Any]:
    """The status and the document of an answer."""
    [call_id] = member.send(path, V2AuthRequest(name=name, document=json.dumps(document)), caller=GUEST)
    member.settle()
    found = member.answers.pop(call_id)
    assert isinstance(found, bytes)
    response = V2Response.FromString(found)
    return response.status, json.loads(response.body) if response.body else None


def prepare(member: Member) -> None:
    """The users root and alice, and authentication."""
    for name in ("root", "alice"):
        assert ask(member, PUT, f"users/{name}", user=name, password=name)[0] == 201
    read = {"kv": {"read": ["/a*"]}}
    assert ask(member, PUT, "roles/reader", role="reader", permissions=read)[0] == 201
    assert ask(member, PUT, "users/alice", user="alice", grant=["reader"])[0] == 200
    assert ask(member, PUT, "enable") == (200, None)


def test_users_survive_a_restart_and_their_files_are_hidden(tmp_path: Path) -> None:
    member = Member(tmp_path, bcrypt_cost=4)
    prepare(member)
    member.close()
    member = Member(tmp_path, seed=3)
    users = member.engine.machine.v2.users
    assert users.enabled
    assert users.user_names() == ["alice", "root"]
    assert users.role_names() == ["guest", "reader", "root"]
    request = V2Request(path="", recursive=True)
    assert b"alice" not in member.engine.machine.v2.read(request)[1]
    watch = member.open(WATCH, V2Request(recursive=True, stream=True, wait_index=4), caller=GUEST)
    assert len(member.delivered.pop(watch)) == 1  # Only its beginning.
    member.close()


def test_concurrent_changes_of_a_user_are_all_kept(member: Member) -> None:
    prepare(member)
    documents = [json.dumps({"user": "alice", "grant": [f"role{number}"]}) for number in range(5)]
    requests = [V2AuthRequest(name="users/alice", document=document) for document in documents]
    calls = member.send(PUT, *requests, caller=GUEST)
    member.settle()
    assert {V2Response.FromString(member.answers.pop(number)).status for number in calls} == {200}  # type: ignore[arg-type]
    user = member.engine.machine.v2.users.user("alice")
    assert user is not None
    assert user.roles == ("reader", *(f"role{number}" for number in range(5)))


def test_a_pattern_permits_a_directory_only_with_an_asterisk() -> None:
    role = Role("r", Permissions(("/a", "/b/*", ""), None))

    def permits(path: str, *, is_recursive: bool = False) -> bool:
        return role.permits(path, is_write=False, is_recursive=is_recursive)

    assert [permits(path) for path in ("/a", "/a/x", "/b", "/b/x", "")] == [True, False, False, True, True]
    assert [permits(path, is_recursive=True) for path in ("/a", "/b/x")] == [False, True]
    assert not role.permits("/a", is_write=True, is_recursive=False)


def test_a_watch_ends_when_it_is_no_longer_permitted(member: Member) -> None:
    early = member.open(WATCH, V2Request(path="/x", stream=True))
    prepare(member)
    of_alice = member.open(WATCH, V2Request(path="/a", stream=True), caller=ALICE)
    assert not member.ended
    assert ask(member, PUT, "roles/guest", role="guest", revoke={"kv": {"read": ["/*"]}})[0] == 200
    assert list(member.ended) == [early]
    assert ask(member, PUT, "users/alice", user="alice", revoke=["reader"])[0] == 200
    assert isinstance(member.ended[of_alice], PermissionDenied)


def test_wrong_passwords_delay_further_logins(member: Member) -> None:
    prepare(member)
    user = member.engine.machine.v2.users.user("alice")
    assert user is not None

    def log_in(password: bytes, name: str = "alice") -> bytes | EtcdError:
        request = V2LoginRequest(user=name, password=password, password_hash=user.password, is_v2=True)
        [call_id] = member.send(LOGIN, request)
        return member.answers.pop(call_id)

    assert isinstance(log_in(b"alice"), bytes)
    for _ in range(2 * FREE_FAILURES):
        assert isinstance(log_in(b"old"), AuthenticationFailed)
    assert isinstance(log_in(b"alice"), bytes)
    for number in range(FREE_FAILURES):
        refusal = log_in(b"guess %d" % number)
    assert isinstance(refusal, AuthenticationFailed)
    assert isinstance(log_in(b"alice"), TooManyRequests)
    assert isinstance(log_in(b"alice", "root"), bytes)
    member.pass_time(61)
    assert isinstance(log_in(b"alice"), bytes)


def test_the_reserved_files_are_in_the_tree(member: Member) -> None:
    """They are copied and verified with it."""
    prepare(member)
    found = member.engine.machine.v2.read(V2Request(path=f"{USERS_ROOT}/roles/reader"))[1]
    assert b"/a*" in found
    assert ask(member, DELETE, "roles/reader") == (200, None)
    assert ask(member, GET, "roles/reader") == (404, {"message": "auth: Role reader does not exist."})
