"""What a program reads from a LiveConfig: the newest value, one revision in a copy, and the local copy."""

import os
from contextvars import Context
from itertools import count
from random import Random

import pytest

from etcd_client import Client, LiveConfig, PermissionDenied, Unreachable, _versioned_mapping
from etcd_client._local_copy import LocalCopy
from etcd_client._versioned_mapping import VersionedMapping
from etcd_client.connection.transport import ConnectFailed
from tests.limits import expiring
from tests.unit.client.fakes import A, FakeTransport, Held, Stream, cancelled, created, put_events
from tests.unit.client.test_client_live import Recorder, denied, listing
from tests.waiting import FOREVER_S, WAIT_S

DOWN = ConnectFailed("refused")


@pytest.fixture(autouse=True)
def copies_may_pause(monkeypatch):
    monkeypatch.setattr(_versioned_mapping, "_LONGEST_PAUSE_S", FOREVER_S)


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


@pytest.mark.parametrize(
    "names",
    [
        iter,
        list,
        dict,
        lambda config: config.keys(),
        lambda config: list(config.keys()),
        lambda config: sorted(config.keys()),
        lambda config: tuple(config.keys()),
        lambda config: [*config.keys()],
    ],
)
def test_a_lookup_in_a_loop_gives_the_newest_value(names):
    config = Settable(a="old", b="old")
    for name in names(config):
        for value in ("new", "newer"):
            config.version = {"a": value, "b": value}
            assert config[name] == config.get(name) == value


@pytest.mark.parametrize("names", [iter, lambda config: config.keys()])
def test_a_deleted_key_keeps_its_last_value_only_for_the_loop_that_is_at_it(names, monkeypatch):
    config = Settable(one="1", two="2")
    for name in names(config):
        config.version = {name: "last"}
        assert config[name] == "last"
        config.version = {}
        assert [config[name.upper().lower()] for _ in Settable(inner="")] == ["last"]
        assert name not in config and config.get(name) is None
        with pytest.raises(KeyError):
            Context().run(config.__getitem__, name)  # as in another thread
        with monkeypatch.context() as child, pytest.raises(KeyError):
            child.setattr(os, "getpid", lambda: 0)
            config[name]
    with pytest.raises(KeyError):
        config["two"]


def test_get_and_in_use_the_lookup_of_a_subclass():
    class AnyCase(Settable):
        def __getitem__(self, key):
            return super().__getitem__(key.lower())

    assert AnyCase(a="1").get("A") == "1" and "A" in AnyCase(a="1")


def test_a_loop_raises_no_key_error():
    config = Restless()
    assert len([config[key] for key in config]) == 3


def test_keys_that_were_listed_a_while_ago_begin_no_copy(monkeypatch):
    monkeypatch.setattr(_versioned_mapping, "_LONGEST_PAUSE_S", 0.0)
    config = Settable(a="old")
    assert ",".join(config.keys()) == "a"
    config.version = {"a": "new"}
    assert config["a"] == "new"


@pytest.mark.parametrize("ask", [lambda config: config.wait_for(6, 0), lambda config: config.revision])
def test_no_lookup_is_older_than_a_revision_that_the_program_has_seen(ask):
    told, change = Recorder(), Held(listing(6, a="new"))
    compacted = Stream(cancelled(compact_revision=6))
    script = (listing(5, a="old"), compacted, change, Stream(created(6), end=Stream.hold))
    with started(None, *script, on_change=told) as config:
        assert ",".join(config.keys()) == "a"
        change.release.set()
        told.first(1)
        assert ask(config) and config["a"] == "new"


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
