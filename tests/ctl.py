"""Runs etcd-pyctl in this process, because a start of the interpreter takes longer than most commands."""

from __future__ import annotations

import io
import sys
from contextlib import redirect_stderr, redirect_stdout
from typing import NamedTuple

import pytest

from etcd_ctl import main
from tests.limits import CTL_V2_FLAGS


class Done(NamedTuple):
    returncode: int
    stdout: str
    stderr: str


def run_ctl(
    endpoints: str, *arguments: str, stdin: bytes = b"", terminal: bool = False, **environment: str
) -> Done:
    """One command. Bytes of the output that are not UTF-8 become \\xNN. `terminal`: whether stdin is one."""
    out, err = io.TextIOWrapper(io.BytesIO(), write_through=True), io.StringIO()
    with redirect_stdout(out), redirect_stderr(err), pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        patch.setattr(sys.stdin, "isatty", lambda: terminal)
        patch.setenv("ETCDCTL_ENDPOINTS", endpoints)
        for name, value in environment.items():
            patch.setenv(name, value)
        # A test's own --timeout comes later, and so replaces this one.
        limits = CTL_V2_FLAGS if environment.get("ETCDCTL_API") == "2" else ()
        with pytest.raises(SystemExit) as ended:
            main([*limits, *arguments])
    content = out.buffer.getvalue()  # type: ignore[attr-defined]
    return Done(int(ended.value.code or 0), content.decode("utf-8", "backslashreplace"), err.getvalue())
