"""Invited users have random passwords, whose check is cheap. Chosen passwords keep their cost."""

import queue
import threading
from contextlib import closing

import bcrypt
import pytest

from etcd_common.invited import new_password, own_role
from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.auth.store import encode_hash
from etcd_server.runtime import passwords as threads
from etcd_server.services.access.passwords import cost_of, perform
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch, PasswordWork
from tests import cluster as cluster_module
from tests.cluster import Cluster
from tests.limits import WAIT_S
from tests.unit.services.secured import AUTH

COST, CHEAP = 5, 4
HOST, PASSWORD = "agent-web1", new_password()


class Users:
    """The users of a cluster, and root to change them."""

    def __init__(self, cluster):
        self.cluster, self.root = cluster, Caller(CallerKind.CLIENT)
        self.change("UserAdd", name="root", password="root")
        self.change("UserGrantRole", user="root", role="root")
        cluster.leader.call(AUTH + "AuthEnable", rpc_pb2.AuthEnableRequest())
        self.root = self.log_in("root", "root")

    def change(self, method, **fields):
        request = getattr(rpc_pb2, f"Auth{method}Request")(**fields)
        self.cluster.leader.call(AUTH + method, request, caller=self.root)

    def invite_as_before(self):
        """Add the host with the hash that release 0.4.0 has stored."""
        self.change("RoleAdd", name=own_role(HOST))
        self.change("UserAdd", name=HOST, hashedPassword=slow_hash(PASSWORD))

    def log_in(self, name, password):
        request = rpc_pb2.AuthenticateRequest(name=name, password=password)
        response = self.cluster.followers[0].call(AUTH + "Authenticate", request)
        return Caller(CallerKind.CLIENT, token=response.token)

    def costs(self, name):
        self.cluster.pass_time(1)
        members = (self.cluster.leader, *self.cluster.followers)
        return {cost_of(member.engine.state.machine.auth.password_hash(name)) for member in members}


def slow_hash(password, cost=COST):
    return encode_hash(bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost)).decode())


@pytest.fixture
def users(tmp_path):
    cluster = Cluster(tmp_path, bcrypt_cost=COST, cheap_invited_logins=True)
    yield Users(cluster)
    cluster.close()


@pytest.mark.parametrize(
    ("is_invited", "password", "cost"),
    [(True, PASSWORD, CHEAP), (True, "chosen", COST), (True, PASSWORD + "0", COST), (False, PASSWORD, COST)],
    ids=["generated", "chosen", "longer", "not invited"],
)
def test_only_the_generated_password_of_an_invited_user_is_cheap(users, is_invited, password, cost):
    if is_invited:
        users.change("RoleAdd", name=own_role("ann"))
    users.change("UserAdd", name="ann", password=password)
    users.log_in("ann", password)
    assert users.costs("ann") == {cost}
    users.change("UserChangePassword", name="ann", password="her own")
    assert users.costs("ann") == {COST}


def test_a_changed_password_keeps_the_cost_whatever_its_form(users):
    users.invite_as_before()
    users.change("UserChangePassword", name=HOST, password="a" * len(PASSWORD))
    users.log_in(HOST, "a" * len(PASSWORD))
    assert users.costs(HOST) == {COST}


def test_a_change_without_a_password_admits_nobody(users):
    users.invite_as_before()
    users.change("UserChangePassword", name=HOST)
    for password in ("", PASSWORD):
        with pytest.raises(errors.AuthenticationFailed):
            users.log_in(HOST, password)


def test_the_hash_of_a_member_with_a_higher_cost_stays(users):
    users.change("RoleAdd", name=own_role(HOST))
    users.change("UserAdd", name=HOST, hashedPassword=slow_hash(PASSWORD, COST + 1))
    users.log_in(HOST, PASSWORD)
    assert users.costs(HOST) == {COST + 1}


def test_without_the_flag_all_hashes_have_and_keep_the_cost(tmp_path):
    with closing(Cluster(tmp_path, bcrypt_cost=COST)) as cluster:
        users = Users(cluster)
        users.change("RoleAdd", name=own_role(HOST))
        users.change("UserAdd", name=HOST, password=PASSWORD)
        users.log_in(HOST, PASSWORD)
        assert users.costs(HOST) == {COST}


def test_a_slow_hash_is_replaced_at_the_next_login(users):
    users.invite_as_before()
    with pytest.raises(errors.AuthenticationFailed):
        users.log_in(HOST, new_password())
    assert users.costs(HOST) == {COST}
    host = users.log_in(HOST, PASSWORD)
    assert users.costs(HOST) == {CHEAP}
    users.cluster.leader.call(AUTH + "UserGet", rpc_pb2.AuthUserGetRequest(name=HOST), caller=host)


def test_hosts_with_one_user_all_log_in_while_its_hash_is_replaced(users):
    users.invite_as_before()
    request = rpc_pb2.AuthenticateRequest(name=HOST, password=PASSWORD)
    members = (users.cluster.leader, *users.cluster.followers)
    calls = [
        (member, call) for member in members for call in member.send(AUTH + "Authenticate", request, request)
    ]
    assert users.costs(HOST) == {CHEAP}
    assert all(member.result(AUTH + "Authenticate", call).token for member, call in calls)


def test_a_replaced_hash_does_not_bring_back_a_password_that_was_changed_meanwhile(users, monkeypatch):
    users.invite_as_before()

    def change_the_password_first(work):
        if not work.password_hash:
            users.change("UserChangePassword", name=HOST, hashedPassword=slow_hash("changed"))
        return perform(work)

    monkeypatch.setattr(cluster_module, "perform", change_the_password_first)
    with pytest.raises(errors.AuthenticationFailed):
        users.log_in(HOST, PASSWORD)
    assert users.log_in(HOST, "changed").token


def test_a_wrong_password_costs_as_much_as_an_unknown_user(monkeypatch):
    cheap_hash = perform(PasswordWork(1, b"right", "", CHEAP))
    costs, check = [], bcrypt.checkpw

    def record(password, password_hash):
        costs.append(cost_of(password_hash.decode()))
        return check(password, password_hash)

    monkeypatch.setattr(bcrypt, "checkpw", record)
    assert (perform(PasswordWork(2, b"right", cheap_hash, COST)), costs) == (True, [CHEAP])
    assert (perform(PasswordWork(3, b"wrong", cheap_hash, COST)), costs) == (False, [CHEAP, CHEAP, COST])


def test_a_person_logs_in_while_hosts_wait(users, monkeypatch):
    """They all have one address, as behind a proxy."""
    leader, caller = users.cluster.leader, Caller(CallerKind.CLIENT, remote="192.0.2.1:9")
    works = []
    handle = leader.engine.handle

    def keep_works(batch: Batch, *times):
        effects = handle(batch, *times)
        works.extend(effects.passwords)
        effects.passwords = ()
        return effects

    monkeypatch.setattr(leader.engine, "handle", keep_works)
    names = [*(f"agent-{number}" for number in range(10)), "ann"]
    logins = [rpc_pb2.AuthenticateRequest(name=name, password=name) for name in names]
    leader.send(AUTH + "Authenticate", *logins, caller=caller)
    users.cluster.pass_time(1)

    done, hosts_may_go_on = queue.SimpleQueue(), threading.Event()
    monkeypatch.setattr(
        threads, "perform", lambda work: work.password == b"ann" or not hosts_may_go_on.wait(WAIT_S)
    )
    passwords = threads.Passwords(done.put)
    passwords.work(works)
    try:
        assert len(works) > threads.THREADS and done.get(timeout=WAIT_S).result is True
    finally:
        hosts_may_go_on.set()
        passwords.close()
