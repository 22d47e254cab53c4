"""The proposals of a fixture: an open put, an open deletion, and one that is outdated."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

from tests.stored.content import Api
from tests.waiting import WAIT_S


def ctl(programs: Path, url: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [programs / "etcd-pyctl", "--endpoints", url, "--command-timeout", f"{WAIT_S:g}s", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S)


def write(programs: Path, url: str) -> None:
    api = Api(url)
    for key in (b"/shop/pool", b"/shop/old/a", b"/shop/old/b", b"/shop/mode"):
        api.call("kv/put", key=key, value=b"before")
    for change in ("put /shop/pool größer", "del --prefix /shop/old/", "put /shop/mode late"):
        ctl(programs, url, *change.split(), "--propose", "-m", f"please {change}").check_returncode()
    api.call("kv/put", key=b"/shop/mode", value=b"changed meanwhile")


def read(programs: Path, url: str) -> Any:
    return json.loads(ctl(programs, url, "proposal", "list", "-w", "json").stdout)
