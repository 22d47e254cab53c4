"""The extended attributes that a destination keeps when its file is replaced: labels, the ACL, ``user.*``.

This module reads and computes them; ``files.py`` sets them.
"""

from __future__ import annotations

import errno
import os
import struct

from etcd_agent.selinux import policy

LABEL = policy.LABEL
ACL = "system.posix_acl_access"
NO_ACL = b""
"""The value of ``ACL`` for a file that has none, and that must not get the default ACL of its folder."""

_KEPT = (LABEL, "security.SMACK64", ACL)
_KEPT_PREFIX = "user."
_SELINUX_MODE = f"{policy.SELINUXFS}/enforce"
# An ACL is a version, and entries of tag, permissions and ID (linux/posix_acl_xattr.h).
_ACL_HEAD_BYTES = 4
_ACL_ENTRY = struct.Struct("<HHI")
_OWNER, _GROUP, _MASK, _OTHERS = 0x01, 0x04, 0x10, 0x20


def read(file: int | str) -> dict[str, bytes]:
    """Read the kept attributes of an open file, or of a path without following a link.

    Empty if there is no such file.
    """
    follow = isinstance(file, int)  # Python refuses False for a descriptor
    try:
        names = os.listxattr(file, follow_symlinks=follow)
        kept = (name for name in names if name in _KEPT or name.startswith(_KEPT_PREFIX))
        return {ACL: NO_ACL, **{name: os.getxattr(file, name, follow_symlinks=follow) for name in kept}}
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENODATA, errno.ENOTSUP):
            return {}
        raise


def acl_with_mode(acl: bytes, mode: int) -> bytes:
    """The ACL as ``chmod`` would change it.

    Setting an ACL also sets the mode, so the old one could open new content to readers for a moment.
    """
    entries = list(_ACL_ENTRY.iter_unpack(acl[_ACL_HEAD_BYTES:]))
    group = _MASK if any(tag == _MASK for tag, _, _ in entries) else _GROUP
    bits = {_OWNER: mode >> 6 & 7, group: mode >> 3 & 7, _OTHERS: mode & 7}
    changed = (_ACL_ENTRY.pack(tag, bits.get(tag, allowed), who) for tag, allowed, who in entries)
    return acl[:_ACL_HEAD_BYTES] + b"".join(changed)


def is_label_enforced(*, labels_new_files: bool) -> bool:
    """Whether SELinux decides by the labels of files here.

    A container may not see SELinux's mode. The kernel labels each new file unless SELinux is disabled, so
    ``labels_new_files`` decides there.
    """
    try:
        with open(_SELINUX_MODE, "rb") as file:
            return file.read().strip() != b"0"
    except OSError:
        return labels_new_files
