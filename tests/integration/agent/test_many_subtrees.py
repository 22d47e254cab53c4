"""A resource may have more subtrees than a transaction has operations."""

from __future__ import annotations

from contextlib import closing

import pytest

from etcd_agent.store.follower import Store
from etcd_client import Client
from tests.servers import start_server, stores_of_plugins
from tests.unit.agent.support import load_config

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
