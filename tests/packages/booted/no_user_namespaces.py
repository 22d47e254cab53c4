"""`no_user_namespaces.py COMMAND...`: runs a command as on a host with user.max_user_namespaces = 0.

That setting would affect this whole host. In a user namespace of its own, a machine could not run firewalld
on the tests' network. So a seccomp filter gives the kernel's answer.
"""

import ctypes
import errno
import os
import sys

ERRNO, ALLOW = 0x0005_0000, 0x7FFF_0000
CLONE_NEWUSER = 0x1000_0000
NO_NEW_PRIVILEGES, MASKED_EQUAL = 3, 7


class Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("mask", ctypes.c_uint64),
        ("value", ctypes.c_uint64),
    )


def refuse_user_namespaces():
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ALLOW))
    assert library.seccomp_attr_set(rules, NO_NEW_PRIVILEGES, 0) == 0
    number_of = library.seccomp_syscall_resolve_name
    has_flag = ctypes.byref(Comparison(0, MASKED_EQUAL, CLONE_NEWUSER, CLONE_NEWUSER))
    for call in (b"unshare", b"clone"):
        assert library.seccomp_rule_add_array(rules, ERRNO | errno.ENOSPC, number_of(call), 1, has_flag) == 0
    # A filter cannot read the flags of this call. Without it, glibc uses clone.
    assert library.seccomp_rule_add(rules, ERRNO | errno.ENOSYS, number_of(b"clone3"), 0) == 0
    assert library.seccomp_load(rules) == 0


if __name__ == "__main__":
    refuse_user_namespaces()
    os.execvp(sys.argv[1], sys.argv[1:])
