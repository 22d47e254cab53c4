"""Lets the machines of a test reach each other by ssh."""

from __future__ import annotations

from tests.packages.booted.computer import Computer

# A new machine can have the address of a former one. The default method of key exchange takes a tenth of a
# second for each connection.
CLIENT = """
IdentityFile /etc/ssh/key
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel error
KexAlgorithms curve25519-sha256
"""


def connect_by_ssh(computer: Computer, name: str, with_key: Computer) -> None:
    """Start sshd, and let root use and accept the key /etc/ssh/key of `with_key`."""
    computer.write("/etc/ssh/ssh_config.d/test.conf", CLIENT)
    computer.write("/etc/ssh/key", with_key.read("/etc/ssh/key"), mode=0o600)
    computer.write("/etc/hosts", f"127.0.0.1 localhost {name}\n")
    computer.write("/etc/apt/sources.list", "")
    computer.write("/etc/ssh/keys", with_key.read("/etc/ssh/key.pub"))
    computer.write("/etc/ssh/sshd_config.d/test.conf", "AuthorizedKeysFile /etc/ssh/keys\nUsePAM no\n")
    computer.shell("systemctl start ssh")
