"""The plugin splits a file into the same words and statements as nginx does."""

from __future__ import annotations

import os
import random
import subprocess
from pathlib import Path

import pytest

from tests.plugin_load import NGINX
from tests.plugin_support import plugin_module
from tests.waiting import WAIT_S

grammar = plugin_module("nginx.grammar")
PIECES = (*"\"'#{};$\\ \t\r\n()a\xa0\x0b", "${", "\\\\", '\\"', "b", "c", ";", " ", " ")


def read(text: str) -> list[list[str]]:
    return [[each.name, *each.arguments] for each in grammar.statements(text)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("""location ~ ^/([^/'"]+)$ { a; }""", [["location", "~", """^/([^/'"]+)$"""], ["a"]]),
        ("return 301 /a#b; c;", [["return", "301", "/a#b"], ["c"]]),
        ("return 200 a}b;", [["return", "200", "a}b"]]),
        ("set $a ${b}c;#d;\re;\nf;", [["set", "$a", "${b}c"], ["f"]]),
        ('if ($a = "b c"){}', [["if", "($a", "=", "b c", ")"]]),
        (r"""'include' "a\"\\\d\t" b\;c '';""", [["include", 'a"\\\\d\t', "b\\;c", ""]]),
        ("a_by_lua_block { x = {'}', [=[]]}]=]} -- it's }\n y = #x } b;", [["a_by_lua_block"], ["b"]]),
    ],
)
def test_words(text: str, expected: list[list[str]]) -> None:
    assert read(text) == expected


def test_any_text_is_read_and_any_word_can_be_written() -> None:
    chance = random.Random(1)
    for _ in range(3000):
        text = "".join(chance.choices(PIECES, k=chance.randrange(30)))
        for statement in grammar.statements(text):
            assert read(text[statement.start : statement.end]) == [[statement.name, *statement.arguments]]
            assert statement.line == text.count("\n", 0, statement.start) + 1
        assert read(f"a {grammar.quoted(text)};") == [["a", text]]


@pytest.mark.skipif(not os.path.exists(NGINX), reason="nginx is not installed")
def test_nginx_includes_the_same_files(tmp_path: Path) -> None:
    """``env`` takes any one word, so random text around it can only hide or reveal the includes."""
    chance = random.Random(2)
    for name in "123":
        (tmp_path / name).write_text("")
    conf, results = tmp_path / "nginx.conf", []
    for _ in range(120):
        noise = ["".join(chance.choices(PIECES, k=chance.randrange(1, 4))) for _ in range(3)]
        lines = (f"env {chance.choice(('a', ''))}{each}; include {at};\n" for at, each in enumerate(noise, 1))
        text = f"pid {tmp_path}/pid; error_log stderr; events {{}}\n{''.join(lines)}"
        conf.write_bytes(text.encode())
        done = subprocess.run(
            [NGINX, "-T", "-q", "-c", conf], capture_output=True, timeout=WAIT_S, check=False
        )
        ours = [words[1] for words in read(text) if words[0] == "include"]
        if done.returncode == 0:
            assert ours == [name for name in "123" if f"file {tmp_path}/{name}:".encode() in done.stdout], (
                text
            )
            results.append(len(ours))
    assert 3 in results and min(results) < 3
