"""Makes keepalived show which file it has loaded: its child processes take their names from it. Pure."""

from __future__ import annotations

import base64
import hashlib
import re

_DIRECTIVES = {b"\nvrrp_instance ": b"vrrp_process_name", b"\nvirtual_server ": b"lvs_process_name"}
"""By the block for which keepalived starts that process."""
_NAME = re.compile(rb"^    (?:vrrp|lvs)_process_name (keepalived-\S+)$", re.MULTILINE)
_GLOBAL = b"\nglobal_defs {\n"


def marked(content: bytes) -> bytes:
    """Return the file with names that have its hash. The name of a process has at most 15 bytes."""
    lines = [
        b"    %s keepalived-%s\n"
        % (directive, base64.b32encode(hashlib.sha256(directive + content).digest())[:4])
        for block, directive in _DIRECTIVES.items()
        if block in content
    ]
    return content.replace(_GLOBAL, _GLOBAL + b"".join(lines), 1)


def process_names(content: bytes) -> list[str]:
    return [name.decode() for name in _NAME.findall(content)]
