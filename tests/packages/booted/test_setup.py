"""The daemons that `make demo` installs for root are neither started nor enabled, under a running systemd."""

import shutil
import subprocess

from tests.markdown import ROOT
from tests.packages.booted.computer import Make
from tests.waiting import WAIT_S

STATE = "systemctl is-enabled nginx; systemctl is-active nginx; true"


def test_setup_enables_and_starts_nothing(make: Make) -> None:
    computer = make("setup")
    # As on a plain Debian, which enables and starts the daemon of each package that is installed.
    computer.shell("rm -f /usr/lib/systemd/system-preset/99-default.preset /usr/sbin/policy-rc.d")
    debs = computer.root / "srv/debs"
    debs.mkdir()
    download = "apt-get download nginx nginx-common && apt-ftparchive packages . >Packages"
    subprocess.run(["sh", "-c", download], cwd=debs, check=True, timeout=WAIT_S)
    computer.write("/etc/apt/sources.list", "deb [trusted=yes] file:/srv/debs ./\n")
    purge = "apt-get -y purge nginx nginx-common"
    computer.shell(f"{purge} && apt-get update && apt-get -y install --no-install-recommends nginx")
    assert computer.shell(STATE) == "enabled\nactive\n"
    computer.shell(purge)

    for name in ("scripts/setup.sh", "scripts/toolchains.sh", "wire/Cargo.toml"):
        (computer.root / "srv/source" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, computer.root / "srv/source" / name)
    # Stand-ins for the compilers, so that only nginx is missing. The script ends where it would use them.
    for name, text in (("cc", ""), ("cargo", "echo cargo 9.0.0"), ("python3.14", '[ "$1" = -c ]')):
        computer.write(f"/usr/bin/{name}", f"#!/bin/sh\n{text}\n", 0o755)
    assert "creating .venv" in computer.refuses("/srv/source/scripts/setup.sh demo")

    assert computer.shell(STATE) == "disabled\ninactive\n"
    assert computer.shell("find /run/systemd /usr/sbin -name '*etcd-py*' -o -name policy-rc.d") == ""
    computer.reboot()
    assert computer.shell(STATE) == "disabled\ninactive\n"
