"""A watch reports the end of a registration and then stalls, as when only the host's own packets get lost."""

import queue
import threading
from types import SimpleNamespace

import pytest

from etcd_agent.errors import StoreError
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Retry
from etcd_agent.store.follower import Follower
from etcd_client import EventKind
from tests.waiting import WAIT_S

KEY = "/services/shop/a"


def batch(revision, kind):
    kv = SimpleNamespace(key=KEY.encode(), value=b"a:80", mod_revision=revision, lease=7)
    return SimpleNamespace(revision=revision, events=[SimpleNamespace(kind=kind, kv=kv)])


def listing(revision, is_leased=True):
    return Snapshot(1, revision, {KEY: Entry(b"a:80", revision, is_leased)})


class StallingWatch:
    def __init__(self, batches):
        self.batches = batches
        self.cancelled = threading.Event()
        self.cancel = self.cancelled.set

    def __iter__(self):
        yield from self.batches
        self.cancelled.wait(WAIT_S)


class ScriptedStore:
    """The key is put at revision 2 and deleted at 3. Reads get the answers in turn."""

    replacements = 0

    def __init__(self, answers):
        self.answers = iter(answers)

    def read(self, tops, above=None):
        answer = next(self.answers)
        if isinstance(answer, StoreError):
            raise answer
        return answer

    def watch(self, above, tops, start_revision):
        history = [batch(2, EventKind.PUT), batch(3, EventKind.DELETE)]
        return StallingWatch([news for news in history if news.revision >= start_revision])


@pytest.mark.parametrize(
    ("answers", "revisions"),
    [
        pytest.param([listing(2), StoreError("no answer"), listing(4)], [2, 4], id="cut off"),
        pytest.param([listing(2), listing(4), listing(4)], [2, 4], id="registered again"),
        pytest.param([Snapshot(1, 1, {}), listing(4), listing(4)], [1, 2, 4], id="known from the watch"),
        pytest.param([listing(2), Snapshot(1, 3, {})], [2, 3], id="gone"),
        pytest.param([listing(2), listing(2)], [2, 3], id="gone, and the member lags"),
        pytest.param([listing(2, is_leased=False)], [2, 3], id="no lease, no read"),
    ],
)
def test_the_end_of_a_registration_counts_only_if_the_store_confirms_it(answers, revisions):
    reported = queue.SimpleQueue()
    follower = Follower(
        ScriptedStore(answers),
        "/services/shop",
        ["/services/shop"],
        watch=True,
        retry=Retry(backoff_s=0.01),
        on_list=reported.put,
        on_batch=reported.put,
        on_trouble=lambda: None,
    )
    follower.start()
    try:
        assert [reported.get(timeout=WAIT_S).revision for _ in revisions] == revisions
    finally:
        follower.stop()
        follower.join(WAIT_S)
