"""A resource may have more subtrees than a transaction has operations."""

from __future__ import annotations

import queue
from contextlib import closing

import pytest

from etcd_agent.fleet.permissions import needs
from etcd_agent.store import watch_groups
from etcd_agent.store.follower import Store
from etcd_client import Client
from etcd_client.admin.users import Users
from tests.ctl import run_ctl
from tests.servers import start_server, stores_of_plugins
from tests.unit.agent.support import load_config
from tests.waiting import WAIT_S, wait_until

TOPS = [f"/upstreams/u{number:03}" for number in range(300)]


@pytest.mark.parametrize("kind", stores_of_plugins())
def test_they_are_read_at_one_revision(tmp_path, monkeypatch, kind):
    with start_server(kind, tmp_path) as server, Client(server.url) as writer:
        config = load_config(tmp_path / "agent", {}, {}, f'nodes = ["{server.url}"]\n')
        written = []
        with closing(Store(config)) as store:
            txn = store.client.txn

            def disturbed(**operations):
                written.append(writer.put(f"{TOPS[-1]}/server", "").revision)
                if len(written) == 2:
                    writer.compact(written[-1])
                return txn(**operations)

            monkeypatch.setattr(store.client, "txn", disturbed)
            snapshot = store.read(TOPS)
        [entry] = snapshot.entries.values()
        assert entry.mod_revision == snapshot.revision == written[2] < written[-1]


def test_a_role_that_names_each_subtree_costs_no_watch_for_each(tmp_path, monkeypatch):
    monkeypatch.setattr(watch_groups, "_POLL_S", 0.05)
    (password := tmp_path / "password").write_text("secret")
    password.chmod(0o600)
    text = f'[resource]\nkeys = {TOPS[:130]}\n[[template]]\ncontents = ""\ndest = "{tmp_path}/a"\n'
    with (
        start_server("etcd-py", tmp_path, flags=["--bcrypt-cost", "4"]) as server,
        Client(server.url) as admin,
    ):
        head = f'nodes = ["{server.url}"]\nusername = "agent"\npassword_file = "{password}"\n'
        config = load_config(tmp_path / "agent", {"web": text}, {}, head)
        users = Users(admin)
        users.add_role("agent")
        for need in needs(config):
            users.grant_permission("agent", need.permission)
        for line in (
            "user add agent:secret",
            "user grant-role agent agent",
            "user add root:r",
            "auth enable",
        ):
            run_ctl(server.url, *line.split())
        inbox, store = queue.SimpleQueue(), Store(config)
        groups = watch_groups.WatchGroups(inbox.put)

        def has_key():
            groups.take(inbox.get(timeout=WAIT_S))
            snapshot = groups.reader(config.resources[0], store)()
            return snapshot and key in snapshot.entries

        groups.follow(config, store)
        try:
            for key in (TOPS[0], TOPS[129]):
                run_ctl(server.url, "--user", "root:r", "put", key, "a")
                wait_until(has_key)
            assert len(groups._groups) == 1
        finally:
            groups.stop()
            store.close()
