"""Revoking a prefix takes away all that `grant` and `invite` gave with it, whichever client asks.

Granting it again brings all of that back.
"""

import itertools

import pytest

from etcd_client.admin.access import Access, plan
from etcd_client.admin.permissions import Permission, Span
from etcd_client.ops import prefix_of
from etcd_ctl.setup.permissions import of_group, of_operator, of_program
from etcd_server.api import errors
from etcd_server.api.proto import auth_pb2, rpc_pb2
from etcd_server.services.turn.caller import Caller, CallerKind
from tests.cluster import Cluster
from tests.unit.services.secured import AUTH

GROUP, PERSON = "group-web", "invited-ann"
PAY, KEY, PROPOSED = Span(*prefix_of("/pay/")), Span(b"/pay"), Span(*prefix_of("/_proposals/pay/"))
BESIDE = {*of_group("web", [], []), Permission("read", KEY), Permission("read", PROPOSED)}
GRANTS = {
    GROUP: lambda read, write: of_group("web", read, write),
    PERSON: lambda read, write: of_operator(read, write, [], plans=False),
    "invited-program-shop": of_program,
}


class Roles:
    """The roles of a cluster with authentication. Each call goes to another member."""

    def __init__(self, cluster):
        self.cluster, self.root = cluster, Caller(CallerKind.CLIENT)
        self._members = itertools.cycle(cluster.running)
        self.call("UserAdd", name="root", password="root")
        self.call("UserGrantRole", user="root", role="root")
        self.call("AuthEnable")
        login = rpc_pb2.AuthenticateRequest(name="root", password="root")
        self.root = Caller(CallerKind.CLIENT, token=cluster.leader.call(AUTH + "Authenticate", login).token)

    def call(self, method, **fields):
        request = getattr(rpc_pb2, f"Auth{method.removeprefix('Auth')}Request")(**fields)
        return next(self._members).call(AUTH + method, request, caller=self.root)

    def create(self, role, permissions):
        if role in self.call("RoleList").roles:
            self.call("RoleDelete", role=role)
        self.call("RoleAdd", name=role)
        for permission in permissions:
            self.grant_permission(role, permission)

    def grant_permission(self, role, permission):
        kind, span = permission.kind.upper(), permission.span
        granted = auth_pb2.Permission(permType=kind, key=span.key, range_end=span.range_end)
        self.call("RoleGrantPermission", name=role, perm=granted)

    def revoke_permission(self, role, span):
        self.call("RoleRevokePermission", role=role, key=span.key, range_end=span.range_end)

    def held(self, role):
        return {
            Permission(auth_pb2.Permission.Type.Name(each.permType).lower(), Span(each.key, each.range_end))
            for each in self.call("RoleGet", role=role).perm
        }


@pytest.fixture(scope="module")
def roles(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("roles"), bcrypt_cost=4)
    yield Roles(cluster)
    cluster.close()


@pytest.mark.parametrize("role", GRANTS)
@pytest.mark.parametrize("prefix", ["/pay/", "/pay", "/"])
def test_only_the_other_grants_remain(roles, role, prefix):
    others = ["/pay/eu/", "/payroll"]
    for read, write in (([prefix], []), ([], [prefix]), ([prefix], [prefix])):
        roles.create(role, GRANTS[role]([*others, *read], write))
        roles.revoke_permission(role, Span(*prefix_of(prefix.rstrip("/") + "/")))
        assert roles.held(role) == set(GRANTS[role](others, []))


@pytest.mark.parametrize("kind", ["read", "readwrite"])
def test_a_group_gets_all_back_with_the_prefix(roles, kind):
    roles.create(GROUP, of_group("web", ["/pay/"], ["/pay/"]))
    for _ in range(2):
        roles.revoke_permission(GROUP, PAY)
        assert roles.held(GROUP) == set(of_group("web", [], []))
        roles.grant_permission(GROUP, Permission(kind, PAY))
        assert roles.held(GROUP) == {*BESIDE, Permission(kind, PAY)}


def test_a_restart_between_the_two_changes_nothing(roles):
    roles.create(GROUP, of_group("web", ["/pay/"], []))
    roles.revoke_permission(GROUP, PAY)
    for member in roles.cluster.running:
        member.engine.machine.auth.lapsed.clear()  # all that a member keeps only in memory
    roles.grant_permission(GROUP, Permission("read", PAY))
    assert roles.held(GROUP) == set(of_group("web", ["/pay/"], []))


@pytest.mark.parametrize("is_granted_first", [True, False])
@pytest.mark.parametrize("span", [Span(b"/pay/", b"/q"), Span(b"/pay/", b"\0")])
def test_another_range_can_take_the_place_of_the_prefix(roles, span, is_granted_first):
    roles.create(GROUP, [*of_group("web", ["/pay/"], []), *[Permission("read", span)] * is_granted_first])
    roles.revoke_permission(GROUP, PAY)
    if not is_granted_first:
        roles.grant_permission(GROUP, Permission("read", span))
    assert roles.held(GROUP) == {*BESIDE, Permission("read", span)}
    roles.revoke_permission(GROUP, span)
    assert roles.held(GROUP) == set(of_group("web", [], []))


def test_a_narrower_prefix_gets_only_its_own_proposals(roles):
    narrower = [Permission("read", Span(*prefix_of(top + "/pay/eu/"))) for top in ("", "/_proposals")]
    roles.create(GROUP, of_group("web", ["/pay/"], []))
    roles.revoke_permission(GROUP, PAY)
    roles.grant_permission(GROUP, narrower[0])
    assert roles.held(GROUP) == {*of_group("web", [], []), *narrower}


def test_no_more_comes_back_than_the_prefix_permits(roles):
    roles.create(GROUP, of_group("web", ["/pay/"], []))
    roles.revoke_permission(GROUP, PAY)
    roles.grant_permission(GROUP, Permission("write", PAY))
    assert roles.held(GROUP) == {*of_group("web", [], []), Permission("write", PAY)}
    roles.create(PERSON, of_program([], ["/pay"]))
    roles.revoke_permission(PERSON, PAY)
    for kind in ("read", "readwrite"):
        roles.grant_permission(PERSON, Permission(kind, PAY))
        assert roles.held(PERSON) == {Permission(kind, PAY), Permission(kind, KEY)}


def test_what_was_revoked_by_name_or_with_the_role_stays_away(roles):
    for spans in ((PAY, PROPOSED), (PROPOSED, PAY)):
        roles.create(GROUP, of_group("web", ["/pay/"], []))
        for span in spans:
            roles.revoke_permission(GROUP, span)
        roles.grant_permission(GROUP, Permission("read", PAY))
        assert roles.held(GROUP) == set(of_group("web", ["/pay/"], [])) - {Permission("read", PROPOSED)}
    roles.revoke_permission(GROUP, PAY)
    roles.create(GROUP, wanted := {*of_group("web", [], []), Permission("read", PAY)})
    assert roles.held(GROUP) == wanted


def test_a_person_loses_the_policy_with_the_group_and_all_requests_for_plans(roles):
    roles.create(PERSON, of_operator([], [], ["web"], plans=True))
    for prefix in ("rollout/web", "plan/request", "plan/answer"):
        roles.revoke_permission(PERSON, Span(*prefix_of(f"/_agents/{prefix}/")))
    assert roles.held(PERSON) == set(GRANTS[PERSON]([], []))


def test_a_script_may_still_revoke_each_permission(roles):
    for spans in itertools.permutations((PAY, KEY, PROPOSED)):
        roles.create(GROUP, of_group("web", ["/pay/"], []))
        for span in spans:
            roles.revoke_permission(GROUP, span)
        assert roles.held(GROUP) == set(of_group("web", [], []))
    for span in (PAY, Span(b"/pya"), Span(*prefix_of("/_proposals/pya/"))):
        with pytest.raises(errors.PermissionNotGranted):
            roles.revoke_permission(GROUP, span)
    with pytest.raises(errors.RoleNotFound):
        roles.revoke_permission("group-unknown", PAY)


def test_what_was_granted_for_itself_stays(roles):
    kept = [*of_group("web", ["/_proposals/pay/"], []), Permission("readwrite", KEY)]
    roles.create(GROUP, [*of_group("web", ["/pay/"], []), *kept])
    roles.revoke_permission(GROUP, PAY)
    assert roles.held(GROUP) == set(kept)


@pytest.mark.parametrize("role", ["reader", "group-by-hand"])
def test_other_roles_behave_as_in_etcd(roles, role):
    roles.create(role, [Permission("read", span) for span in (PAY, KEY, PROPOSED)])
    roles.revoke_permission(role, PAY)
    assert {each.span for each in roles.held(role)} == {KEY, PROPOSED}


def test_a_file_of_roles_can_keep_the_key(roles):
    before = frozenset(of_group("web", ["/pay/"], []))
    wanted = frozenset([*of_group("web", [], []), Permission("read", KEY)])
    roles.create(GROUP, before)
    for change in plan(Access(roles={GROUP: before}), Access(roles={GROUP: wanted})):
        getattr(roles, change.method)(*change.arguments)
    assert roles.held(GROUP) == wanted
