"""The maintainer scripts of a Debian package, derived from its files: units, users, owners, runtime folders.

They do what debhelper's do with `dh_installsystemd --no-enable --no-start`, and so respect policy-rc.d and
run without a booted systemd. packaging/README.md describes their effects.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

UNITS = "/usr/lib/systemd/system"
PRIVATE = "/usr/lib/etcd-py"
SELECT_PYTHON = f"if [ -x {PRIVATE}/select-python ]; then {PRIVATE}/select-python || true; fi"
BOOTED = "[ -d /run/systemd/system ]"
RELOAD = f"if {BOOTED}; then systemctl --system daemon-reload >/dev/null || true; fi"
RESTARTED = frozenset({"etcd-py-agent"})
"""Packages whose services an upgrade restarts. The administrator restarts members, one after the other."""
FIRST_STEP = {
    "etcd-py": "edit /etc/etcd-py/etcd-py.conf, then run: systemctl enable --now etcd-py",
    "etcd-py-agent": "run `etcd-py-agent init`, then: systemctl enable --now etcd-py-agent",
}
REMOVAL_WARNING = {
    "etcd-py-encryption": "without this package, a member with encrypted data cannot start or save snapshots",
}
RETENTION = Path(__file__).resolve().parents[1] / "retention"
"""The scripts by which an existing member keeps its history; the RPM has the same."""
PURGE = {
    "etcd-py": "if [ -d /var/lib/etcd-py ] && ! rmdir /var/lib/etcd-py 2>/dev/null; then "
    "echo 'etcd-py: the data in /var/lib/etcd-py are kept'; fi",
    "etcd-py-agent": "rm -rf /var/lib/etcd-py-agent /run/etcd-py-agent",
}


class File(NamedTuple):
    """A file, link or directory of a package; `mode` has the permission bits."""

    path: str
    mode: int
    user: str
    group: str
    is_configuration: bool


def maintainer_scripts(name: str, files: Sequence[File]) -> dict[str, str]:
    """The text of preinst, postinst, prerm and postrm by these names; "" if there is nothing to do."""

    def names_in(folder: str) -> list[str]:
        return [path.name for file in files if str((path := PurePosixPath(file.path)).parent) == folder]

    units = [unit for unit in names_in(UNITS) if "@." not in unit]
    instances = [f"'{unit.replace('@.', '@*.')}'" for unit in names_in(UNITS) if "@." in unit]
    running = " ".join(units + instances)
    owned = [file for file in files if (file.user, file.group) != ("root", "root")]

    configure = [f"systemd-sysusers {each}" for each in names_in("/usr/lib/sysusers.d")]
    # An override that the administrator has made stays.
    configure += [
        f"dpkg-statoverride --list {file.path} >/dev/null || "
        f"dpkg-statoverride --update --add {file.user} {file.group} {file.mode:04o} {file.path}"
        for file in owned
    ]
    configure += [f"systemd-tmpfiles --create {each} || true" for each in names_in("/usr/lib/tmpfiles.d")]
    purge = [f"dpkg-statoverride --quiet --remove {file.path} || true" for file in owned]
    before, stop, removed = [], [], []
    if name == "etcd-py-libs":
        # What select-python has written belongs to no package.
        removed.append(
            f"rm -rf {PRIVATE}/python-version {PRIVATE}/site-packages /etc/fapolicyd/trust.d/etcd-py"
        )
        removed.append(f"rmdir {PRIVATE} 2>/dev/null || true")
    if any(file.path.startswith(f"{PRIVATE}/") for file in files):
        configure.append(SELECT_PYTHON)
        removed.append(SELECT_PYTHON)
    if name == "etcd-py":
        before = (RETENTION / "before.sh").read_text().splitlines()
        configure += (RETENTION / "after.sh").read_text().splitlines()
    if units:
        configure += [f"deb-systemd-helper update-state {' '.join(units)} >/dev/null || true", RELOAD]
        stop.append(f"if {BOOTED}; then deb-systemd-invoke stop {running} >/dev/null || true; fi")
        removed.append(RELOAD)
        purge.append(f"deb-systemd-helper purge {' '.join(units)} >/dev/null || true")
        purge += [f"find /etc/systemd/system -type l -name {each} -delete || true" for each in instances]
    if name in RESTARTED:
        restart = f"deb-systemd-invoke try-restart {running} >/dev/null || true"
        configure.append(f'if [ -n "$2" ] && {BOOTED}; then {restart}; fi')
    if name in FIRST_STEP:
        configure.append(f"""[ -n "$2" ] || echo '{name}: not started; {FIRST_STEP[name]}'""")
    if name in REMOVAL_WARNING:
        stop.append(f"echo '{name}: {REMOVAL_WARNING[name]}' >&2")
    if name in PURGE:
        purge.append(PURGE[name])
    return {
        "preinst": _script({"install | upgrade": before}),
        "postinst": _script({"configure": configure}),
        "prerm": _script({"remove": stop}),
        "postrm": _script({"remove": removed, "purge": purge}),
    }


def _script(actions: dict[str, list[str]]) -> str:
    """A script that runs the lines of the action in its first argument."""
    cases = "".join(
        f"{action})\n" + "".join(f"    {line}\n" for line in [*lines, ";;"])
        for action, lines in actions.items()
        if lines
    )
    return cases and f'#!/bin/sh\nset -e\ncase "$1" in\n{cases}esac\n'
