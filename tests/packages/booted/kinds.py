"""The kinds of machines that tests boot. TEST_MACHINES chooses one; the default is Debian 12."""

import os
import sys
from dataclasses import dataclass, field
from pathlib import Path

WITHOUT_USER_NAMESPACES = (sys.executable, "-IS", str(Path(__file__).with_name("no_user_namespaces.py")))
HASHLIB_IN_FIPS_MODE = """

# As Red Hat's Python in FIPS mode: these come from OpenSSL, so they take no size, key or salt.
def _restricted(name, make):
    def restricted(string=b"", *, usedforsecurity=True, **others):
        if others:
            raise TypeError(f"{next(iter(others))!r} is an invalid keyword argument for openssl_{name}()")
        if usedforsecurity:
            raise ValueError("[digital envelope routines] unsupported")
        return make(string)
    return restricted

_refused = {name: _restricted(name, globals()[name]) for name in ("blake2b", "blake2s", "md5")}
globals().update(_refused)

def new(name, data=b"", *, _new=new, **options):
    if name.lower() in _refused:
        return _refused[name.lower()](data, **options)
    return _new(name, data, **options)
"""


@dataclass(frozen=True, slots=True)
class Kind:
    suite: str = "bookworm"
    folder: str = ""
    """Where its root file system lies, below the folder for the machines' disks."""
    umask: int = 0o022
    """Of the commands that a test runs."""
    prefix: tuple[str, ...] = ()
    """The words before the command that boots the machine, and before those that enter it."""
    mounts: tuple[str, ...] = ()
    """Options of systemd-nspawn."""
    additions: dict[str, str] = field(default_factory=dict)
    """The text to append to each of these files."""


KINDS = {
    "debian12": Kind(),
    # It has the systemd, firewalld and nginx of EL 10.
    "debian13": Kind(suite="trixie", folder="debian13"),
    # As the STIGs of RHEL demand it.
    "hardened": Kind(
        umask=0o077,
        prefix=WITHOUT_USER_NAMESPACES,
        mounts=tuple(f"--tmpfs={folder}:mode=1777,noexec" for folder in ("/tmp", "/var/tmp")),
        additions={
            "usr/lib/python3.11/hashlib.py": HASHLIB_IN_FIPS_MODE,
            "etc/systemd/system/ssh.service.d/umask.conf": "[Service]\nUMask=0077\n",
            # Debian's unit needs a user namespace.
            "etc/systemd/system/prometheus.service.d/users.conf": "[Service]\nPrivateUsers=no\n",
        },
    ),
}
NAME = os.environ.get("TEST_MACHINES", "debian12")
assert NAME in KINDS, f"TEST_MACHINES: expected one of {', '.join(KINDS)}, not {NAME}"
KIND = KINDS[NAME]
