"""What a program reads from a LiveConfig: the newest value, one revision in a loop, and the local copy."""

import asyncio
import os
from contextvars import Context
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from etcd_client import Client, LiveConfig, PermissionDenied, Unreachable, _versioned_mapping
from etcd_client._local_copy import LocalCopy
from etcd_client._versioned_mapping import VersionedMapping
from etcd_client.connection.transport import ConnectFailed
from tests.limits import expiring
from tests.unit.client.fakes import A, FakeTransport, Held, Stream, cancelled, created, put_events
from tests.unit.client.test_client_live import Recorder, denied, listing
from tests.waiting import WAIT_S

DOWN = ConnectFailed("refused")


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=1.0)
    monkeypatch.setattr(_versioned_mapping, "monotonic", lambda: clock.now_s)
    return clock


class Settable(VersionedMapping):
    def __init__(self, **version):
        self.version = version

    def _newest(self):
        return self.version


class Restless(VersionedMapping):
    """Each look finds another version, with other values and one other key."""

    def __init__(self):
        self._numbers = count()

    def _newest(self):
        number = str(next(self._numbers))
        return {"host": number, "password": number, f"key{number}": number}


@pytest.mark.parametrize(
    "read",
    [
        lambda config: [value for _, value in config.items()],
        lambda config: config.values(),
        lambda config: [config[key] for key in config],
        lambda config: [config.get(key) for key in config.keys() if key in config],  # noqa: SIM118
        lambda config: [config[key] for key in sorted(config) if key in config],
        lambda config: [config[key] for key in list(config.keys())],
        lambda config: [config["host"] for _ in config],
        lambda config: [each for value in config.values() for each in (value, config["host"])],
        lambda config: [config[inner] for _ in config for inner in config],
        lambda config: dict(config).values(),
        lambda config: {**config}.values(),
        lambda config: "{host} {password}".format(**config).split(),
    ],
)
def test_one_iteration_sees_one_version(read):
    config, last = Restless(), -1
    for _ in range(3):
        [seen] = set(read(config))
        assert last < int(seen) < int(config["host"])
        last = int(seen)


def test_lookups_after_an_iteration_see_the_newest_version():
    config = Restless()
    for name in ([*config.keys()][:1], [next(iter(config))]):
        assert config[name[0]] != config[name[0]]


def test_a_slow_loop_sees_one_version(clock):
    config, seen = Restless(), set()
    for key in config:
        seen.add(config[key])
        clock.now_s += 3600
    assert len(seen) == 1


def test_a_loop_that_is_left_pins_nothing():
    config = Settable(a="old", b="old")
    for _ in config:
        config.version = {"a": "new"}
        break
    assert config["a"] == "new"
    with pytest.raises(KeyError) as kept:
        for _ in config.items():
            config.version = {"a": "newer"}
            config["missing"]
    assert kept and config["a"] == "newer"


def test_an_iterator_that_is_kept_pins_its_version_only_for_a_while(clock):
    config = Settable(a="old", b="old")
    kept = iter(config)
    assert next(kept) == "a"
    config.version = {"b": "new"}
    clock.now_s += 10
    assert (config["b"], dict(config)) == ("new", {"b": "new"})
    assert config["a"] == "old"  # The loop is at this deleted key.


def test_an_iterator_that_replaces_a_kept_one_does_not_pass_the_version_on_for_ever():
    config = Settable(a="0", b="0")
    for number in "123":
        config.version = {"a": number, "b": number}
        kept = iter(config)
        next(kept)
    assert config["b"] == "3"


def test_a_loop_pins_its_version_only_for_its_own_thread_and_process(monkeypatch):
    config = Settable(a="old")
    for name in config:
        config.version = {}
        assert [config[name] for _ in Settable(inner="")] == ["old"] and len(config) == 1
        assert Context().run(config.get, name) is None  # as in another thread
        with monkeypatch.context() as child:
            child.setattr(os, "getpid", lambda: 0)
            assert name not in config
    assert "a" not in config


def test_each_task_has_its_own_loop():
    config = Restless()

    async def read():
        seen = set()
        for key in config:
            await asyncio.sleep(0)
            seen.add(config[key])
        return seen

    async def both():
        return await asyncio.gather(read(), read())

    [first], [second] = asyncio.run(both())
    assert first != second


def test_get_and_in_use_the_lookup_of_a_subclass():
    class AnyCase(Settable):
        def __getitem__(self, key):
            return super().__getitem__(key.lower())

    assert AnyCase(a="1").get("A") == "1" and "A" in AnyCase(a="1")


def test_a_loop_raises_no_key_error():
    config = Restless()
    assert len([config[key] for key in config]) == 3


def test_keys_that_were_only_listed_pin_nothing(clock):
    config = Settable(host="old")
    [name] = config
    config.version = {"host": "new"}
    assert config["HOST".lower()] == "new"
    clock.now_s += 1
    assert config[name] == "new"


@pytest.mark.parametrize("begin", [list, lambda config: (next(kept := iter(config)), kept)])
def test_no_lookup_is_older_than_a_revision_that_the_program_has_waited_for(begin):
    told, change = Recorder(), Held(listing(6, a="new"))
    compacted = Stream(cancelled(compact_revision=6))
    script = (listing(5, a="old"), compacted, change, Stream(created(6), end=Stream.hold))
    with started(None, *script, on_change=told) as config:
        begun = begin(config)
        change.release.set()
        told.first(1)
        assert config.wait_for(6, 0) and config[begun[0]] == "new"


def started(path, *script, prefix="/app/", on_change=None):
    # Each call gets one attempt.
    client = Client(A, transport=FakeTransport(a=list(script)), timeout_s=expiring(0.05))
    return LiveConfig(client, prefix, on_change, cache_file=path)


def test_a_program_starts_from_the_copy_and_catches_up(tmp_path):
    path = tmp_path / "new" / "app.json"
    stream = Stream(created(5), put_events(("/app/a", "2", 6)), end=Stream.hold)
    with started(path, listing(5, a="1", b="ö"), stream) as config:
        assert config.wait_for(6, WAIT_S) and not config.stale
    assert [file.stat().st_mode & 0o777 for file in path.parent.iterdir()] == [0o600]

    back, told = Held(listing(9, a="3")), Recorder()
    with started(path, DOWN, back, Stream(created(9), end=Stream.hold), on_change=told) as config:
        assert (dict(config), config.revision) == ({"a": "2", "b": "ö"}, 6)
        assert config.stale and not config.healthy and isinstance(config.last_error, Unreachable)
        back.release.set()
        [changes] = told.first(1)
        assert (changes.changed, changes.removed) == ({"a": "3"}, {"b"})
        assert not config.stale


def test_when_the_copy_is_not_used(tmp_path, caplog):
    path = tmp_path / "app.json"
    with pytest.raises(Unreachable):
        started(path, DOWN)
    LocalCopy(path, "/app/").save(5, {"a": "1"})
    with pytest.raises(PermissionDenied):
        started(path, denied())
    with pytest.raises(Unreachable):
        started(path, DOWN, prefix="/other/")
    assert "expected those of '/other/'" in caplog.text
    path.chmod(0o666)
    with pytest.raises(Unreachable):
        started(path, DOWN)
    with pytest.raises(ValueError, match="expected a regular file"):
        started(tmp_path)


def test_a_wrong_path_loses_nothing_and_stops_nothing(tmp_path, caplog):
    own = tmp_path / "settings.ini"
    own.write_text("mine")
    for path in (own / "below", own):
        with started(path, listing(5, a="1"), Stream(created(5), end=Stream.hold)) as config:
            assert config["a"] == "1"
    assert "cannot be written" in caplog.text
    assert (tmp_path / "settings.ini.replaced").read_text() == "mine"


@pytest.mark.parametrize("seed", range(10))
def test_any_values_return_from_the_copy_and_a_part_of_it_is_refused(tmp_path, seed):
    random = Random(seed)
    texts = [
        random.randbytes(random.randrange(20)).decode("utf-8", "surrogateescape") for _ in range(2 * seed)
    ]
    values = dict(zip(texts[::2], texts[1::2], strict=True))
    copy = LocalCopy(tmp_path / "copy", "/app/")
    copy.save(seed, values)
    content = copy.path.read_bytes()
    for saved in (content, b"\xef\xbb\xbf" + content.replace(b"\n", b"\r\n")):
        copy.path.write_bytes(saved)
        assert copy.load() == (seed, values)
    for damaged in (content[: random.randrange(len(content))], random.randbytes(50), b"[1]"):
        copy.path.write_bytes(damaged)
        assert copy.load() is None
