"""`confine.py UNIT COMMAND...`: runs a command with the system calls that it has in this unit on EL 8.

Those are what the unit's filter allows in systemd 239. Calls that are newer than Linux 4.18 are not among
them; a unit that kills for a forbidden call kills here, too.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import subprocess
import sys
from pathlib import Path

FIRST_AFTER_4_18 = 335
"""The numbers of calls only grow. Other architectures than x86-64 have no such call below 424."""
UNKNOWN_TO_239 = {"rseq", "io_pgetevents"}
"""Linux 4.18 has them, and later releases of systemd list them."""
KILL, ERRNO, ALLOW = 0x8000_0000, 0x0005_0000, 0x7FFF_0000


def calls_of(words: list[str]) -> set[str]:
    """The calls that these names and groups stand for."""
    listed = subprocess.check_output(["systemd-analyze", "--no-pager", "syscall-filter"], text=True)
    groups = dict(re.findall(r"^(@\S+)\n((?: +.*\n)*)", listed, re.MULTILINE))
    calls, left = set(), list(words)
    while left:
        word = left.pop()
        if word.startswith("@"):
            left += re.findall(r"^ +([@\w-]+)$", groups[word], re.MULTILINE)
        else:
            calls.add(word)
    return calls


def confine(unit: str) -> None:
    lines = re.findall(r"^SystemCallFilter=(~?)(.*)", unit, re.MULTILINE)
    allowed, denied = (
        calls_of([word for sign, words in lines if sign == wanted for word in words.split()])
        for wanted in ("", "~")
    )
    error = re.search(r"^SystemCallErrorNumber=(\w+)", unit, re.MULTILINE)
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ERRNO | getattr(errno, error[1]) if error else KILL))
    for name in allowed - denied - UNKNOWN_TO_239:
        number = library.seccomp_syscall_resolve_name(name.encode())
        if 0 <= number < FIRST_AFTER_4_18:
            assert library.seccomp_rule_add(rules, ALLOW, number, 0) == 0, name
    assert library.seccomp_load(rules) == 0


if __name__ == "__main__":
    confine(Path(sys.argv[1]).read_text())
    os.execvp(sys.argv[2], sys.argv[2:])
