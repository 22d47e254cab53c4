"""`etcd-pyctl upgrade`, with roles as 0.4.0 has made them."""

import pytest

from etcd_client import Client
from etcd_client.admin.users import Users
from etcd_ctl.setup import permissions
from etcd_fleet.setup.accounts import Accounts
from tests.ctl import run_ctl
from tests.servers import start_server

TODAY = {
    "group-web": permissions.of_group("web", ["/nginx/"], ["/services/"]),
    "invited-agent-web1": permissions.of_agent("web1", is_shared=False),
    "invited-agent-pool": permissions.of_agent("pool", is_shared=True),
    "invited-ann": permissions.of_operator(["/pay/"], ["/nginx/"], ["web"], plans=True),
    "invited-bob": permissions.of_operator(["/pay/"], [], [], plans=False),
    "invited-program-shop": permissions.of_program(["/shop/"], []),
    "group-of-my-own": permissions.of_program(["/shop/"], []),
}


def is_newer(permission):
    key = permission.span.key.decode()
    is_answer = key.startswith("/_agents/plan/answer/") and permission.kind == "write"
    return (
        is_answer
        or key == "/_agents/rollout/web"
        or key.startswith(("/_proposals", "/_agents/plan/group", "/_agents/logins", "/_agents/deletions"))
    )


@pytest.fixture
def client(tmp_path):
    with start_server("etcd-py", tmp_path) as server, Client(server.url) as client:
        for role, wanted in TODAY.items():
            Accounts(client).grant(role, (each for each in wanted if not is_newer(each)))
        yield client


def ctl(client, line):
    done = run_ctl(client.endpoints[0], *line.split())
    return done.stdout + done.stderr


def roles(client):
    return {role: set(Users(client).permissions_of(role)) for role in TODAY}


def test_each_role_gets_exactly_what_its_invitation_gives_today(client):
    before = roles(client)
    assert "grant read prefix /_proposals/nginx/" in ctl(client, "upgrade --dry-run")
    assert "expected --yes" in ctl(client, "upgrade") and roles(client) == before
    ctl(client, "upgrade --yes")
    assert roles(client) == {role: set(wanted) for role, wanted in TODAY.items()}
    assert ctl(client, "upgrade") == "There is nothing to change.\n"
