"""The key space, its history and its compaction, compared with the model."""

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule

from etcd_server.api.keys import Interval
from tests.properties.store_twins import Twins, told


class KeySpace(Twins):
    """Compaction at any revision, with its rows removed at any time and in steps of any size."""

    @rule(back=st.integers(-1, 8), finish=st.booleans())
    def compact(self, back: int, finish: bool) -> None:
        self._compact(self.model.revision - back, finish)

    @rule(finish=st.booleans())
    def compact_at_the_last_deletion(self, finish: bool) -> None:
        """Compact at the revision where too much is removed most easily."""
        deletions = [event.revision for event in self.model.events if event.is_deletion]
        self._compact(max(deletions, default=0), finish)

    def _compact(self, revision: int, finish: bool) -> None:
        self.both(lambda: self.lab.compact(revision) and None, lambda: self.model.compact(revision))
        if finish:
            self.lab.finish_compaction(3)
            self.lab.check_tables()

    @rule(rows=st.integers(1, 6))
    def step(self, rows: int) -> None:
        self.lab.machine.compact_step(rows)

    @invariant()
    def a_watch_from_the_compacted_revision_misses_nothing(self) -> None:
        compacted = self.model.compacted
        events = told(self.lab, max(compacted, 0), limit_rows=1 + self.model.revision % 4)
        # Previous values of events at the compacted revision may be missing, but not the deletions at it.
        behind = [event for event in events if event.revision > compacted]
        assert behind == [event for event in self.model.events if event.revision > compacted]
        deletions = [event.kv for event in events if event.revision == compacted and event.is_deletion]
        assert deletions == [
            event.kv for event in self.model.events if event.revision == compacted and event.is_deletion
        ]

    @invariant()
    def a_watch_that_skips_to_its_first_change_misses_nothing(self) -> None:
        model = self.model
        keys = {event.kv.key for event in model.events}
        for watched in (Interval(b"\0", None), *(Interval(key, key + b"\0") for key in sorted(keys)[:3])):
            changed = [event.revision for event in model.events if watched.contains(event.kv.key)]
            for start in range(max(model.compacted + 1, model.revision - 5, 1), model.revision + 1):
                first = next((revision for revision in changed if revision >= start), model.revision + 1)
                assert self.lab.machine.unchanged_before(watched, start, 10_000) == first
                assert self.lab.machine.unchanged_before(watched, start, 2) in (first, start)

    @invariant()
    def changes_are_those_of_the_database(self) -> None:
        for main, events in self.lab.machine.take_changes():
            rows = self.lab.machine.events_since(main, main, 1)
            if main > self.model.compacted:
                assert list(events) == rows


TestKeySpace = KeySpace.TestCase
TestKeySpace.settings = settings(
    max_examples=60, stateful_step_count=40, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
