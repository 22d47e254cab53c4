"""What people may expect of rollouts, judged by what they can see.

The oracle knows the writes, the files that services load, their health and rollbacks, and what commands
print. It reads no record, and imports none of the rules. Each text is unique, unless it is put again.
"""

from __future__ import annotations

import itertools
from collections import defaultdict

BAKE = 2
LEADER = "leader/db"
"""A plugin names this key as urgent."""
LISTED = ("servers/1", "servers/2")
"""The resource file lists these keys as urgent."""
LEASED = "extra/debug"
"""This key only ever has a lease."""
URGENT = (LEADER, *LISTED, LEASED)
WRONG = ("crash", "late", "leaky", "typo")


def kind_of(text):
    return text and text.split()[0]


def part_of(key):
    return key.partition("/")[0]


def is_template(key):
    return part_of(key) == "templates"


class Oracle:
    def __init__(self, clock):
        self.clock, self.moments = clock, itertools.count(1)
        self.writes = [{}]  # by revision, without the keys whose text has stayed
        self.revisions = defaultdict(list)  # the writes of each key and text
        self.stored, self.leased, self.expired = {}, set(), set()
        self.files, self.loaded_at, self.reported_files = {}, defaultdict(dict), {}
        self.reported_at, self.reported_failing, self.templates = {}, {}, {}
        self.tested, self.last_good, self.last_number, self.rollouts = set(), {}, 0, {}
        self.rollbacks = defaultdict(set)  # the hosts that have rolled back each key and stored text
        self.unreported, self.unseen, self.stopped = defaultdict(set), set(), set()
        self.undone_values, self.ever_undone, self.ever_suspected = set(), set(), set()
        self.retried_with = defaultdict(dict)
        self.worked_with = defaultdict(set)
        self.unwell, self.unwell_since, self.halted_since = {}, {}, None
        self.mended, self.missed_writes, self.rolling_back = set(), [], set()

    # --- what people and programs do ----------------------------------------------------------------------

    def begin(self, last_good):
        self.last_good, self.tested = last_good, set(last_good.items())

    def wrote(self, texts, is_leased, retried):
        changed = {key: text for key, text in texts.items() if text != self.stored.get(key)}
        for key, text in changed.items():
            self._release((key, self.stored.get(key)))
            self.revisions[key, text].append(len(self.writes))
            if text is None:
                self.expired |= {pair for pair in self.leased if pair[0] == key}
            elif is_leased:
                self.leased.add((key, text))
        for pair in retried.items():
            self._release(pair)
        if retried:
            self.retried_with[len(self.writes)] = {key: self._ages(key, retried[key])[0] for key in retried}
        self.stored |= changed
        self.writes.append(changed)

    def _release(self, pair):
        self.rollbacks.pop(pair, None)
        for pairs in (self.stopped, self.unseen, self.undone_values):
            pairs.discard(pair)

    def missed(self, revisions):
        """These writes were compacted before a coordinator saw them, so the status lists them as one."""
        self.missed_writes.append(revisions)

    def deployed(self, host, template):
        self.templates[host] = template

    def forgotten(self, host):
        for table in (self.files, self.reported_files, self.unwell, self.unreported):
            table.pop(host, None)
        for hosts in self.rollbacks.values():
            hosts.discard(host)

    def undone(self, number, listed, keys, last_good):
        """`listed` are the values of an open rollout, and `keys` those that the history lists otherwise."""
        before, after = (self.last_good, listed) if listed else self.rollouts[number]
        keys = {key for key in keys or {*before, *after} if before.get(key) != after.get(key)}
        expected = {
            key: (before if key in keys else self.last_good).get(key) for key in {*self.last_good, *keys}
        }
        assert {key: text for key, text in expected.items() if text} == last_good, (
            "an undo does not take back just its rollout"
        )
        self.ever_undone |= {(key, after.get(key)) for key in keys}
        pairs = {(key, after.get(key)) for key in keys if after.get(key) == self.stored.get(key)}
        self.undone_values |= pairs
        self.stopped |= pairs
        self.last_good = last_good

    # --- what hosts do ------------------------------------------------------------------------------------

    def loading(self, host, files, failing):
        """A service whose parts `failing` fail is about to load these files."""
        before = self.files.get(host, {})
        self._count_bake_times()
        for key, text in files.items() - before.items():
            self.loaded_at[host][key] = self.clock()
            self.worked_with[host].discard(key)
            if text is None:
                continue
            pair = key, text
            assert kind_of(text) != "typo" or text in self.mended, f"{text} reaches {host}"
            is_way_back = key in URGENT and text != self.stored.get(key)
            assert pair not in self.stopped or is_way_back, f"the stopped value {text} returns to {host}"
            assert host not in self.rollbacks.get(pair, ()), f"{text} is loaded again on {host}"
            if key not in URGENT and self.last_good.get(key) != text and not self._goes_back(host, pair):
                assert before, f"the new host {host} gets {text}, which is not in the last good state"
                self._check_stage(host, pair, failing)
        if before.get(LEADER) and files[LEADER]:
            is_newer = self._ages(LEADER, files[LEADER]) >= self._ages(LEADER, before[LEADER])
            assert is_newer, f"{host} goes back to an earlier leader"
        self._check_transactions(host, files)
        self.files[host] = files

    def _goes_back(self, host, pair):
        """Whether the host returns to an earlier last good value, before the group knows of its rollback."""
        return host in self.rolling_back and any(
            pair in before.items() for before, _ in self.rollouts.values()
        )

    def _check_stage(self, host, pair, failing):
        key, text = pair
        is_repair = part_of(key) in failing | self.reported_failing[host]
        others = [name for name, files in self.files.items() if name != host and files.get(key) == text]
        assert pair in self.tested or not others or is_repair, (
            f"the untested {text} is on {others} and {host}"
        )
        # A host may still use a turn that it was given before, at its next pass.
        if self.halted_since is not None:
            assert self.reported_at[host] < self.halted_since, f"{text} reaches {host} during a halt"
        if pair in self.unwell_since and not is_repair:
            assert self.reported_at[host] < self.unwell_since[pair], f"{text} spreads while its canary fails"

    def _check_transactions(self, host, files):
        for key, text in files.items():
            if text is None or is_template(key):
                continue
            first, *later = self._ages(key, text)
            others = {} if later else self.retried_with.get(first, {})
            for other, revision in (dict.fromkeys(self.writes[first], first) | others).items():
                is_excused = other in URGENT and any(pair[0] == other for pair in self.ever_suspected)
                if other in files and not is_excused and not (later and key in URGENT):
                    age = self._ages(other, files[other])[-1]
                    assert age >= revision, f"{host} gets half of a transaction: {text} without {other}"

    def _ages(self, key, text):
        return self.revisions.get((key, text)) or [0]

    def _count_bake_times(self):
        for host, files in self.files.items():
            baked = (key for key in files if self.clock() - self.loaded_at[host][key] >= BAKE)
            self.tested.update((key, files[key]) for key in baked if not self._crashes(files[key]))

    def _crashes(self, text):
        return kind_of(text) == "crash" and text not in self.mended

    def rolled_back(self, host, keys):
        """The host's log names these keys as the suspects of a rollback."""
        self.rolling_back.add(host)
        self.unreported.setdefault(host, set())
        for pair in ((key, self.files[host][key]) for key in keys):
            self.ever_suspected.add(pair)
            if pair[1] == self.stored.get(pair[0]):
                self.unreported[host].add(pair)
                self.rollbacks[pair].add(host)

    def passed(self, host):
        """A suspect that the host still runs after its pass had no way back, and so is not rolled back."""
        for pair in self.unreported.get(host, set()) & self.files[host].items():
            self.unreported[host].discard(pair)
            self.rollbacks.get(pair, set()).discard(host)

    def reported(self, host, leaking, failing, is_changing):
        """A pass has ended. `is_changing`: the status lists the host with a rollout, failure or refusal."""
        files = self.reported_files[host] = self.files[host]
        self.reported_at[host], self.reported_failing[host] = next(self.moments), failing
        for key, text in self.unreported.pop(host, ()):
            if text == self.stored.get(key):  # A retry does not cover a rollback that is reported after it.
                self.unseen.add((key, text))
                self.rollbacks[key, text].add(host)
        self.worked_with[host] |= {key for key in files if part_of(key) not in failing}
        self.unwell[host] = {(key, files[key]) for key in leaking & self.worked_with[host]}
        for key, text in files.items():
            pair = key, text
            assert pair not in self.expired, f"{host} keeps {text} after its lease has ended"
            assert pair not in self.undone_values or text is None, f"{host} keeps the undone {text}"
            if key in URGENT:
                assert text == self.stored.get(key) or self._may_wait(key), (
                    f"the urgent {key} waits on {host}"
                )
            elif not is_changing:
                good = self.last_good.get(key)
                assert text == good or (key, good) in self.expired, f"{host} does not run the last good {key}"

    def _may_wait(self, key):
        pair = key, self.stored.get(key)
        if pair in self.leased or pair[1] is not None or key in LISTED:
            is_mixed = not self.writes[self._ages(*pair)[-1]].keys() <= set(URGENT)
            return is_mixed or (key != LEADER and pair in self.ever_suspected)
        return False

    def decided(self, number, last_good, is_halted):
        """The coordinator has acted, and the status shows this last good state."""
        self._count_bake_times()
        read = {key for files in self.files.values() for key in files}
        for key, text in last_good.items() - self.last_good.items() - self.tested:
            assert key not in read and not is_template(key), (
                f"{text} is in the last good state without a test"
            )
            self.tested.add((key, text))
        if number != self.last_number:
            self.rollouts[number] = self.last_good, last_good
        self.last_good, self.last_number = last_good, number
        self.stopped |= {
            pair for pair in self.unseen if pair[0] in LISTED or last_good.get(pair[0]) != pair[1]
        }
        self.unseen = set()
        self.rolling_back &= self.unreported.keys()
        now = next(self.moments)
        self.halted_since = (self.halted_since or now) if is_halted else None
        unwell = {pair for pairs in self.unwell.values() for pair in pairs}
        self.unwell_since = {pair: self.unwell_since.get(pair, now) for pair in unwell}

    # --- what commands say --------------------------------------------------------------------------------

    def waited(self, revision, living):
        """`rollout status --wait`, started at this revision, has exited with 0."""
        assert living, "exit status 0 without a running host"
        due = {key: at for at, write in enumerate(self.writes[: revision + 1]) for key in write}
        for host, files in self.reported_files.items():
            for key in files.keys() & due.keys():
                assert self._ages(key, files[key])[-1] >= due[key], f"exit status 0, and {host} lacks {key}"

    def advised_to_drop(self, texts):
        for key, text in texts.items():
            write = [pair for at in self._ages(key, text) for pair in self.writes[at].items()]
            is_guilty = any(kind_of(each) in WRONG for _, each in write) or (key, text) in self.ever_undone
            assert is_guilty, f"the advice reverts the innocent {text}"

    def check_at_rest(self, living, stopped_keys, rolled_back_hosts):
        """All hosts are running, no service fails, and nothing has happened for long."""
        for host in living:
            for text in self.files[host].values():
                assert kind_of(text) not in ("crash", "late") or text in self.mended, f"{host} keeps {text}"
        # Two deletions of a key look alike, so the later one may count as the one that was stopped.
        doubtful = {
            key for key, text in self.ever_suspected | self.ever_undone if text is self.stored[key] is None
        }
        stopped = {key for key, _ in self.stopped}
        assert stopped <= stopped_keys <= stopped | doubtful, (
            f"the status lists {stopped_keys}, not {stopped}"
        )
        hosts = {host for pair in self.stopped for host in self.rollbacks.get(pair, ())}
        is_right = hosts <= rolled_back_hosts if stopped_keys & doubtful else hosts == rolled_back_hosts
        assert is_right, f"{rolled_back_hosts} show ROLLED_BACK, not {hosts}"
        self._check_arrival(living, stopped_keys)

    def _check_arrival(self, living, stopped_keys):
        """Each value arrives, unless it is stopped or waits with a typo, or shares writes with such a key."""
        typos = (
            key for key, text in self.stored.items() if kind_of(text) == "typo" and text not in self.mended
        )
        waiting = set(map(part_of, typos))
        excused = {key for key in self.stored if part_of(key) in waiting} | stopped_keys
        unfinished = [
            {key for at in revisions for key in (*self.writes[at], *self.retried_with.get(at, ()))}
            for revisions in (*([at] for at in range(len(self.writes))), *self.missed_writes)
            if any(
                key not in URGENT and self._may_lack(key, at) for at in revisions for key in self.writes[at]
            )
        ]
        for _ in unfinished:
            excused = excused.union(*(write for write in unfinished if write & excused))
        for host in living:
            files = self.files[host]
            for key in files.keys() & self.stored.keys() - excused:
                assert is_template(key) or files[key] == self.stored[key], (
                    f"{self.stored[key]} of {key} does not reach {host}"
                )
            template = self.templates.get(host)
            assert template is None or template in excused or template in files, f"{host} lacks {template}"

    def _may_lack(self, key, revision):
        return self._ages(key, self.last_good.get(key))[0] < revision
