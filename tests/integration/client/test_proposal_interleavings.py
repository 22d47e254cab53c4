"""Proposers, approvers and direct writers take turns between any two of their requests, chosen by a seed.

The oracle knows only what people were shown, and the store's log. PROPOSAL_SEEDS=0..500 runs more seeds.
"""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

import pytest

from etcd_client import Client, changelog, changeset, ops
from etcd_client._tools.proposal_format import decode, encode
from etcd_client.changeset import KeyChange
from etcd_client.errors import FailedPrecondition
from etcd_client.proposals import NotOpen, Proposals
from tests.integration.ctl.test_proposals import Team, started_team
from tests.waiting import WAIT_S

FIRST_SEED, LAST_SEED = map(int, os.environ.get("PROPOSAL_SEEDS", "0..2").split(".."))
ACTORS, KEYS, ROUNDS = 5, 12, 8


class Turns:
    """Only one thread runs at a time. It passes the turn on before each request."""

    def __init__(self, random: Random, count: int) -> None:
        self._random = random
        self._waiting = [threading.Semaphore(0) for _ in range(count)]
        self._running = list(range(count))
        self._own = threading.local()

    def run(self, actors: list[Callable[[], None]]) -> None:
        def act(number: int) -> None:
            self._own.number = number
            assert self._waiting[number].acquire(timeout=WAIT_S)
            try:
                actors[number]()
            finally:
                self._running.remove(number)
                self._pass_on()

        with ThreadPoolExecutor(len(actors)) as threads:
            self._pass_on()
            list(threads.map(act, range(len(actors))))

    def before_request(self) -> None:
        if hasattr(self._own, "number"):
            self._pass_on()
            assert self._waiting[self._own.number].acquire(timeout=WAIT_S)

    def _pass_on(self) -> None:
        if self._running:
            self._waiting[self._random.choice(self._running)].release()


class Story:
    def __init__(self, team: Team, seed: int) -> None:
        self.team, self.random = team, Random(seed)
        self.turns = Turns(self.random, ACTORS)
        self.on_screen: list[bytes] = []
        self.top = f"/shop/seed{seed}/".encode()
        self.keys = [b"%b%d" % (self.top, n) for n in range(KEYS)]
        # Every third seed has proposals with more keys than a txn can compare one by one.
        self.bulk = 130 if seed % 3 == 2 else 0
        self.seen_by_proposer: dict[int, dict[bytes, bytes | None]] = {}
        self.approvals: dict[int, tuple[int, str, dict[bytes, tuple[bytes | None, bytes | None]]]] = {}
        self.outcomes: Counter[str] = Counter()

    def value(self) -> bytes:
        return b"%d" % self.random.getrandbits(48)

    def pause(self, most_turns: int) -> None:
        for _ in range(self.random.randint(0, most_turns)):
            self.turns.before_request()

    def open_numbers(self, user: str) -> list[int]:
        kvs = self.team.clients[user].get_prefix(b"/_proposals" + self.top, keys_only=True).kvs
        return sorted(kv.mod_revision for kv in kvs)

    def propose(self, user: str) -> None:
        keys = self.random.sample(self.keys, self.random.randint(1, 2))
        present = changeset.stored(self.team.clients[user], keys)
        deleted = [key for key in keys if key in present and self.random.random() < 0.4]
        changes = [
            KeyChange.of(key, None if key in deleted else self.value(), present.get(key)) for key in keys
        ]
        folder = self.top + self.value()
        changes += [KeyChange(b"%b/%d" % (folder, n), b"new") for n in range(self.bulk)]
        number = self.team.as_library(user).propose(changes)
        self.seen_by_proposer[number] = {each.key: each.old_value for each in changes}

    def tamper(self, user: str) -> None:
        """Edits or deletes a proposal by hand."""
        client = self.team.clients[user]
        kvs = sorted(client.get_prefix(b"/_proposals" + self.top).kvs, key=lambda kv: kv.mod_revision)
        if kvs and self.random.random() < 0.3:
            client.delete(kvs[0].key)
        elif kvs:
            changes = [
                KeyChange(each.key, self.value(), each.mod_revision) for each in decode(kvs[0]).changes
            ]
            client.put(kvs[0].key, encode(changes, ""))

    def write(self, user: str) -> None:
        """Mostly a key that an approver is looking at: that is the race that the guards are for."""
        self.pause(40)
        key = self.random.choice(
            self.on_screen if self.on_screen and self.random.random() < 0.7 else self.keys
        )
        operation = ops.delete(key) if self.random.random() < 0.3 else ops.put(key, self.value())
        self.team.clients[user].txn(success=[operation], note="direct")

    def approve(self, user: str) -> None:
        """Shows a proposal. Approves that review, or like a script only its number."""
        while not (numbers := self.open_numbers(user)) and self.random.random() < 0.9:
            self.pause(10)
        proposals = Proposals(self.team.clients[user], user)
        for number in numbers[-1:] if self.random.random() < 0.7 else numbers[:1]:
            try:
                review = proposals.review(proposals.get(number))
                shown = {each.key: (each.old_value, each.value) for each in review.changes}
                self.on_screen = sorted(shown.keys() & set(self.keys))
                self.pause(20)
                if self.random.random() < 0.3:
                    review = proposals.review(proposals.get(number))
                self.approvals[proposals.approve(review)] = number, user, shown
                self.outcomes["approved"] += 1
            except (NotOpen, FailedPrecondition) as error:
                self.outcomes[type(error).__name__] += 1
                with suppress(NotOpen):
                    proposals.reject(proposals.get(number))

    def actor(self, user: str, *actions: Callable[[str], None]) -> Callable[[], None]:
        def run() -> None:
            for _ in range(ROUNDS):
                self.pause(15)
                self.random.choice(actions)(user)

        return run

    def check(self) -> None:
        log = {each.revision: each for each in changelog.log(self.team.clients["root"], self.top)}
        assert {revision for revision, each in log.items() if each.note != "direct"} == set(self.approvals)
        assert len({number for number, _, _ in self.approvals.values()}) == len(self.approvals)
        for revision, (number, user, shown) in self.approvals.items():
            written = {
                each.kv.key: (each.prev_kv and each.prev_kv.value, each.kv.value if each.kv.version else None)
                for each in log[revision].events
            }
            assert (log[revision].user, written) == (user, shown)
            if number in self.seen_by_proposer:
                assert {key: old for key, (old, _) in written.items()} == self.seen_by_proposer[number]


@pytest.fixture(scope="module")
def team(tmp_path_factory) -> Iterator[Team]:
    yield from started_team("etcd-py", tmp_path_factory.mktemp("server"))


def run_story(team: Team, seed: int) -> Counter[str]:
    story = Story(team, seed)
    actors = [
        story.actor("dev", story.propose),
        story.actor("dev2", story.propose, story.tamper),
        story.actor("ops", story.approve),
        story.actor("ops2", story.approve),
        story.actor("root", story.write),
    ]
    turns = story.turns

    def in_turn(request):
        def send(*arguments, **options):
            turns.before_request()
            return request(*arguments, **options)

        return send

    team.clients["root"].delete_prefix("/_proposals/")
    with pytest.MonkeyPatch.context() as patch:
        for name in ("get", "range", "get_prefix", "put", "delete", "txn", "_call"):
            patch.setattr(Client, name, in_turn(getattr(Client, name)))
        turns.run(actors)
    story.check()
    return story.outcomes


def test_no_approval_writes_what_was_not_shown_or_over_what_was_not_seen(team: Team) -> None:
    outcomes: Counter[str] = Counter()
    for seed in range(FIRST_SEED, LAST_SEED + 1):
        print("seed", seed)
        outcomes += run_story(team, seed)
    print(outcomes)
    assert set(outcomes) == {"approved", "NotOpen", "Outdated"}
