"""Whoever follows a page of the manual has declared each secret that the page stores."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_client._tools.secrets import Secrets

ROOT = Path(__file__).parents[2]
PAGES = sorted(
    page
    for pattern in ("README.md", "docs/tutorials/*.md", "docs/how-to/*.md", "plugins/*/README.md")
    for page in ROOT.glob(pattern)
)
SECRET_KEY = re.compile(r"(password|token|auth_pass|/clients/[^/]+)$")
SECRET_IN_VALUE = re.compile(r'"(?:password|token)": "([^"]+)"|://[^/:]*:([^@/]+)@')


def commands(page: Path, name: str) -> Iterator[list[str]]:
    for line in re.findall(rf"^(?:\$ )?etcd-pyctl {name} (.*[^\\])$", page.read_text(), re.MULTILINE):
        yield shlex.split(re.sub(r'-m "[^"]*" ', "", line), comments=True)


def stored_secrets(page: Path) -> Iterator[tuple[str, str, str]]:
    """Yield the key, the value and the secret of each put."""
    for key, value, *_ in (words for words in commands(page, "put") if words[1:] and "--seal" not in words):
        if SECRET_KEY.search(key):
            yield key, value, value
        yield from ((key, value, one or other) for one, other in SECRET_IN_VALUE.findall(value))


@pytest.mark.parametrize("page", [page for page in PAGES if any(stored_secrets(page))], ids=lambda p: p.stem)
def test_a_page_leaves_its_secrets_masked(page: Path) -> None:
    declared = {
        f"/_secrets{pattern}".encode(): json.dumps(options[1].split(",") if options else []).encode()
        for pattern, *options in commands(page, "secret add")
    }
    secrets = Secrets().including(declared).with_undeclared()
    for key, value, secret in stored_secrets(page):
        assert secret.encode() not in secrets.masked(key.encode(), value.encode()), key


def test_the_pages_with_secrets_are_found() -> None:
    names = {page.stem for page in PAGES if any(stored_secrets(page))}
    assert names >= {"application", "patroni", "secrets", "README"}
