"""A virtual machine with SELinux enforcing, and a root shell in it. It has no network but its loopback."""

from __future__ import annotations

import base64
import socket
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.waiting import WAIT_S, wait_until

SLOW_S = 1800
"""The limit for one step: emulation is about twenty times slower than the host."""
_KERNEL_OPTIONS = (
    "root=/dev/vda rw console=ttyS0 security=selinux selinux=1 enforcing=1 mitigations=off panic=-1 quiet"
)


@dataclass(frozen=True)
class Done:
    status: int
    output: str


class Guest:
    """`image` is the folder of make_image.sh; its disk stays unchanged. `archive` becomes /dev/vdb."""

    def __init__(self, image: Path, archive: Path, folder: Path) -> None:
        self.console, shell = folder / "console.log", folder / "shell"
        # Emulated, because that works on every host, also inside another virtual machine. The guest's
        # clock counts instructions, so the time limits of the units hold however slow the emulation is.
        self._qemu = subprocess.Popen(
            [
                *("qemu-system-x86_64", "-accel", "tcg", "-m", "1536", "-no-reboot"),
                *("-icount", "shift=1"),
                *("-nodefaults", "-display", "none", "-nic", "none", "-device", "virtio-rng-pci"),
                *("-kernel", image / "kernel", "-initrd", image / "initrd", "-append", _KERNEL_OPTIONS),
                *("-drive", f"file={image}/disk,format=raw,if=virtio,snapshot=on"),
                *("-drive", f"file={archive},format=raw,if=virtio,readonly=on"),
                *("-serial", f"file:{self.console}", "-serial", f"unix:{shell},server=on"),
            ],
            stdin=subprocess.DEVNULL,
        )
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(SLOW_S)
        self._lines = self._socket.makefile("rb")
        try:
            wait_until(lambda: self._socket.connect_ex(str(shell)) == 0, "qemu opens the serial port")
            while b"ready" not in (line := self._lines.readline()):
                assert line, f"the guest did not boot; see {self.console}"
        except BaseException:
            self.close()
            raise

    def attempt(self, script: str) -> Done:
        """Run lines of shell. The output includes standard error."""
        text = base64.b64encode(script.encode()).decode()
        # Into a pipe, because confined tools may not write root's files.
        run = f'sh -ec "$(echo {text} | base64 -d)" </dev/null 2>&1; echo $? >/run/status'
        self._socket.sendall(f"{{ {run}; }} | base64 -w0; printf ' '; cat /run/status\n".encode())
        output, _, status = self._lines.readline().partition(b" ")
        return Done(int(status), base64.b64decode(output).decode(errors="replace"))

    def run(self, script: str, status: int = 0) -> str:
        done = self.attempt(script)
        assert done.status == status, f"{script}\nended with {done.status}:\n{done.output}"
        return done.output

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p {Path(path).parent}; cat >{path} <<'END'\n{text}END\n")

    def close(self) -> None:
        self._lines.close()
        self._socket.close()
        self._qemu.kill()
        self._qemu.wait(WAIT_S)
