"""Masking, the placeholders of layers, and the spans that a user may read. Pure."""

import json
import random
from pathlib import Path

import pytest

from etcd_client._tools.secrets import Secrets
from etcd_client.admin.permissions import Permission, Span, readable
from etcd_client.layers import expanded

CASES = json.loads((Path(__file__).parents[2] / "data/secrets.json").read_text())
WORDS = ("password", "a", 'pass"word', '"word": 1', "é\\", "}", "")


@pytest.mark.parametrize(("key", "value", "shown"), CASES["values"])
def test_what_is_masked(key: str, value: str, shown: str) -> None:
    assert Secrets(CASES["declared"]).masked(key.encode(), value.encode()) == shown.encode()


@pytest.mark.parametrize(("key", "value", "shown"), CASES["certain"])
def test_what_is_masked_for_people(key: str, value: str, shown: str) -> None:
    assert Secrets(CASES["declared"]).with_undeclared().masked(key.encode(), value.encode()) == shown.encode()
    assert Secrets().masked(key.encode(), value.encode()) == value.encode()


def test_a_certain_secret_is_masked_among_any_text() -> None:
    draw, secrets = random.Random(1), Secrets().with_undeclared()
    signs = (*"\"'\\&#@:/=?; \n", "a", "://", "-----END ", "-----BEGIN PRIVATE KEY-----", "@tcp(")
    forms = ("pg://u:hunter@h", "pg://h/a?password=hunter", "-----BEGIN EC PRIVATE KEY-----\nhunter\n")
    for _ in range(5000):
        before, after = ("".join(draw.choices(signs, k=draw.randrange(8))) for _ in range(2))
        value = f"{before} {draw.choice(forms)}{after}"
        assert b"hunter" not in secrets.masked(b"/k", value.encode()), value


def document(draw: random.Random, depth: int):
    if not depth or draw.random() < 0.3:
        return draw.choice((*WORDS[1:], 1.5, None, True))
    items = [document(draw, depth - 1) for _ in range(draw.randrange(4))]
    return items if draw.random() < 0.3 else {draw.choice(WORDS): each for each in items}


def without_passwords(value):
    if isinstance(value, dict):
        return {
            name: "***" if name == "password" else without_passwords(each) for name, each in value.items()
        }
    return list(map(without_passwords, value)) if isinstance(value, list) else value


def test_exactly_the_fields_of_any_document_are_masked() -> None:
    draw, secrets = random.Random(1), Secrets({"/k": ["password"]})
    for _ in range(2000):
        value, form = (
            [document(draw, 4)],
            {"indent": draw.choice((None, 1)), "ensure_ascii": draw.random() < 0.5},
        )
        masked = secrets.masked(b"/k", json.dumps(value, **form).encode())
        assert masked.decode() == json.dumps(without_passwords(value), **form)


def test_a_secret_setting_is_masked_among_any_lines() -> None:
    draw, secrets = random.Random(1), Secrets({"/k": ["password"]})
    signs = (*"\"'\\|&*#@:/={}[], \t", "a", "é", "password")
    for _ in range(5000):
        noise = ["".join(draw.choices(signs, k=draw.randrange(4))) for _ in range(4)]
        name = draw.choice(("PASSWORD=", "  db.password: ", "export DB_PASSWORD=", "Password = "))
        lines = [f"a={noise[0]}", f"{name}{noise[1]}hunter{noise[2]}", f"b: {noise[3]}"]
        draw.shuffle(lines)
        assert b"hunter" not in secrets.masked(b"/k", draw.choice(("\n", "\r\n")).join(lines).encode())


def test_further_declarations_never_mask_less() -> None:
    secrets = Secrets({"/a": ["x"], "/b": [], "/c": ["x"]})
    more = {b"/_secrets/a": b'["y"]', b"/_secrets/b": b'["y"]', b"/_secrets/c": b"", b"/_secrets/d": b'["y"]'}
    assert secrets.including(more | {b"/e": b""}).declared == {
        "/a": ["x", "y"],
        "/b": [],
        "/c": [],
        "/d": ["y"],
    }


def test_placeholders() -> None:
    assert expanded("/a/%{env}/%H/5%%", "web/1", {"env": "%H"}) == "/a/%25H/web%2F1/5%"
    for wrong, text in (
        ("/%{zone}", "has no value; labels: env"),
        ("/%h", "expected %H"),
        ("/%{env", "not '%{'"),
    ):
        with pytest.raises(ValueError, match=text):
            expanded(wrong, "web1", {"env": "a"})


def test_any_text_is_expanded_or_refused() -> None:
    draw, refused = random.Random(1), 0
    for _ in range(2000):
        layer = "".join(draw.choices(("%", "{", "}", "H", "env", "/", "\n"), k=draw.randrange(8)))
        assert expanded(layer.replace("%", "%%"), "h", {}) == layer
        try:
            assert expanded(layer, "../h", {"env": "a/b"}).count("/") == layer.count("/")
        except ValueError:
            refused += 1
    assert 0 < refused < 2000


def test_readable_spans_have_exactly_the_permitted_keys_once() -> None:
    draw, keys = random.Random(1), [bytes([letter]) for letter in b"abcdefg"]

    def span() -> Span:
        return Span(draw.choice(keys), draw.choice((*keys, b"", b"\0")))

    for _ in range(2000):
        granted = [Permission(draw.choice(("read", "write", "readwrite")), span()) for _ in range(3)]
        spans = readable(granted, wanted := span())
        for key in keys:
            may = key in wanted and any(key in each.span and each.permits("read") for each in granted)
            assert sum(key in each for each in spans) == may
