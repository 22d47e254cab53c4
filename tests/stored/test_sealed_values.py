"""Sealed values of format 1 stay readable, and a second implementation of the format agrees."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from etcd_client.sealing import Keyring, PublicKey
from tests.waiting import SCENARIO_S

FOLDER = Path(__file__).with_name("sealed")
KEY_FILE = FOLDER / "test-only.key"
STORED = json.loads((FOLDER / "format-1.json").read_text())


@pytest.mark.parametrize("value", STORED["values"], ids=lambda value: value["by"])
def test_a_stored_value_opens(value):
    assert Keyring(KEY_FILE).open(value["key"], value["line"]) == value["secret"].encode()


def test_go_opens_what_is_sealed_today():
    def go(*arguments, **options):
        return subprocess.run(["go", *arguments], capture_output=True, timeout=SCENARIO_S, **options)

    if not shutil.which("go") or go("list", "crypto/hpke").returncode:
        pytest.skip("there is no Go with crypto/hpke")
    name, secret = "/shop/ü:%", bytes(range(256))
    line = PublicKey.parse(STORED["public_key"].encode(), "the fixture").seal(name, secret)
    done = go("run", FOLDER / "second.go", "open", KEY_FILE, name, input=line)
    assert done.stdout == secret, done.stderr
