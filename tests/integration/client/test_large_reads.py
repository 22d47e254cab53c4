"""A read gives the same answer when the gateway passes only small messages, as old releases of etcd do."""

import json

import pytest

from etcd_client import Client, Compacted, changeset, ops
from etcd_client.errors import from_status
from tests.servers import available_servers, start_server

KEYS = [b"/big/%02d" % number for number in range(30)]


@pytest.fixture(scope="module", params=available_servers())
def whole(request, tmp_path_factory):
    with (
        start_server(request.param, tmp_path_factory.mktemp("server")) as server,
        Client(server.url) as client,
    ):
        for number in range(30):
            client.put(KEYS[number * 7 % 30], b"%02d" % (number * 11 % 30) * 200)
        yield client


@pytest.fixture
def narrow(whole):
    """A client whose answers have at most 2,000 bytes. `between` runs after each page."""
    with Client(whole.endpoints) as client:
        call = client._session.call_async
        client.between = lambda: None

        async def limited(path, body, **options):
            answer = await call(path, body, **options)
            if len(json.dumps(answer)) > 2000:
                text = "grpc: received message larger than max (5000 vs. 2000)"
                raise from_status(8, text, endpoint=None, repeatable=True)
            if answer.get("more"):
                client.between()
            return answer

        client._session.call_async = limited
        yield client


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"limit": 11},
        {"limit": 30},
        {"keys_only": True},
        {"revision": 20},
        {"min_mod_revision": 12},
        {"sort_order": "DESCEND", "limit": 9},
        {"sort_target": "MOD", "sort_order": "ASCEND"},
        {"sort_target": "VALUE", "sort_order": "ASCEND", "keys_only": True},
    ],
    ids=str,
)
def test_pages_give_the_same_answer(whole, narrow, options):
    assert narrow.get_prefix("/big/", **options) == whole.get_prefix("/big/", **options)


def test_the_reads_of_a_transaction_are_paged(whole, narrow):
    reads = [ops.get_prefix("/big/"), ops.get("/none"), ops.get_prefix("/big/", count_only=True)]
    paged, plain = (
        [(each.kvs, each.count) for each in client.txn(success=reads).responses] for client in (narrow, whole)
    )
    assert paged == plain
    assert changeset.stored(narrow, KEYS) == changeset.stored(whole, KEYS)


def test_all_pages_are_of_one_revision(whole, narrow):
    before = whole.get_prefix("/big/")
    narrow.between = lambda: whole.put(KEYS[-1], "newer")
    assert narrow.get_prefix("/big/") == before


def test_a_compaction_between_pages_starts_the_read_again(whole, narrow):
    def compact():
        narrow.between = lambda: None
        whole.compact(whole.put(KEYS[-1], "newest").revision)

    narrow.between = compact
    assert narrow.get_prefix("/big/") == whole.get_prefix("/big/")
    with pytest.raises(Compacted):
        narrow.get_prefix("/big/", revision=20)
