"""Lays out the private packages of the RPMs: layout.py PRIVATE LISTS WHEELS PYTHON...

Unpacks all wheels of WHEELS into the folders of PRIVATE. Wheels of one version for several Pythons share
their files: their extension modules have names that include the Python version, and all other files must be
equal. Compiles the modules for each PYTHON, and writes the input of the spec to LISTS: files-libs,
files-server and so on for its %files, and wheels-libs and so on with the wheels that each package bundles.

`layout.py --bundled FOLDER WHEELS` writes bundled-libs.inc and so on: a Provides for each bundled package.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

ROOT = "/usr/lib/etcd-py"
PACKAGES = ("libs", "server", "ctl", "agent", "encryption")
FOLDER_OF = {"encryption": "sqlite3mc"}
"""The folder below ROOT of a package whose modules have the names of others; the rest is in site-packages."""

PACKAGE_OF = {
    "apsw": "server", "google-crc32c": "server",
    "jinja2": "agent", "markupsafe": "agent", "pluggy": "agent", "tomlkit": "agent",
    "jsonschema": "agent", "jsonschema-specifications": "agent", "referencing": "agent", "rpds-py": "agent",
    "attrs": "agent", "google-re2": "agent", "pg8000": "agent", "scramp": "agent", "pymysql": "agent",
    "redis": "agent", "async-timeout": "agent", "python-dateutil": "agent", "six": "agent",
    "apsw-sqlite3mc": "encryption",
}  # fmt: skip
"""Who needs a distribution alone; the others are for all."""
PART_OF = {
    "etcd_server": "server",
    "etcd_ctl": "ctl",
    "etcd_agent": "agent",
    "etcd_agent_plugins": "agent",
}
"""The same for the packages of etcd-py itself."""
MESSAGES = ("etcd_server/__init__.py", "etcd_server/api/__init__.py", "etcd_server/api/proto/")
"""The generated messages, which all programs need for gRPC."""
LEFT_OUT = ("RECORD", "WHEEL", "INSTALLER", "top_level.txt")
"""Files of dist-info that describe one wheel, not the distribution."""
NEEDLESS = frozenset({"tests", "sqlite_extra_binaries"})
"""Folders that no program here uses."""
NEEDED = "apsw/sqlite_extra_binaries/cksumvfs.so"
"""The one file in them that is used: SQLite's checksums of pages."""


def distribution(wheel: Path) -> tuple[str, str]:
    """The name of a distribution as pip writes it, and its version."""
    name, version = wheel.name.split("-")[:2]
    return name.replace("_", "-").lower(), version


def members(archive: zipfile.ZipFile) -> Iterator[str]:
    for name in archive.namelist():
        parts = name.split("/")
        left_out = parts[0].endswith(".dist-info") and parts[-1] in LEFT_OUT
        # Wheels can have data for bin/ and include/, which are not needed here.
        needless = (
            name.endswith(("/", ".pyi", ".c", ".h")) or ".data" in parts[0] or NEEDLESS.intersection(parts)
        )
        if name == NEEDED or (not needless and not left_out):
            yield name


def bundled_in(package: str, wheels: Path) -> list[Path]:
    """The third-party wheels of one of PACKAGES."""
    names = {wheel: distribution(wheel)[0] for wheel in sorted(wheels.glob("*.whl"))}
    return [w for w, name in names.items() if name != "etcd-py" and PACKAGE_OF.get(name, "libs") == package]


def unpack(wheel: Path, private: Path, owners: dict[str, str]) -> None:
    package = PACKAGE_OF.get(distribution(wheel)[0], "libs")
    folder = FOLDER_OF.get(package, "site-packages")
    with zipfile.ZipFile(wheel) as archive:
        for name in members(archive):
            content = archive.read(name)
            target = private / folder / name
            # SQLite's extension does not depend on Python, but each wheel has its own build of it.
            if target.exists() and target.read_bytes() != content and name != NEEDED:
                raise SystemExit(f"layout: {wheel.name}: {name} differs from that of another wheel")
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)
            target.chmod(0o755 if ".so" in target.suffixes else 0o644)
            part = PART_OF.get(name.split("/")[0], package)
            owners[f"{folder}/{name}"] = "libs" if name.startswith(MESSAGES) else part


def link_equal_zones(private: Path) -> None:
    """Make the further names of a time zone links, as in a distribution's tzdata. A wheel has copies."""
    first: dict[bytes, Path] = {}
    for path in sorted((private / "site-packages/tzdata/zoneinfo").rglob("*")):
        if path.is_file() and (content := path.read_bytes()) and first.setdefault(content, path) != path:
            path.unlink()
            path.symlink_to(os.path.relpath(first[content], path.parent))


def compile_for(python: str, private: Path) -> None:
    # The compiled modules do not check the time of their sources, because the files of a package do
    # not change.
    how = ["-q", "-j1", "--invalidation-mode", "unchecked-hash", "-d", ROOT, str(private)]
    subprocess.run([python, "-I", "-S", "-m", "compileall", *how], check=True)


def source_of(path: str) -> str:
    """The source file of __pycache__/name.cpython-311.pyc."""
    if "/__pycache__/" not in f"/{path}":
        return path
    folder, _, name = path.rpartition("__pycache__/")
    return f"{folder}{name.split('.')[0]}.py"


def lists(private: Path, owners: dict[str, str]) -> dict[str, list[str]]:
    """{package: lines for %files}, including the directories."""
    found: dict[str, set[str]] = {package: set() for package in PACKAGES}
    for path in private.rglob("*"):
        if path.is_file():
            name = str(path.relative_to(private))
            lines = found[owners[source_of(name)]]
            lines.add(f"{ROOT}/{name}")
            folders = list(Path(name).parents)[:-2]  # The spec names the two at the top.
            lines.update(f"%dir {ROOT}/{folder}" for folder in folders)
    return {package: sorted(lines) for package, lines in found.items()}


def misplaced(wheel: Path) -> list[str]:
    """The distributions that a bundled wheel requires, and that may be missing where it is installed."""
    name = distribution(wheel)[0]
    with zipfile.ZipFile(wheel) as archive:
        (path,) = (each for each in archive.namelist() if each.endswith(".dist-info/METADATA"))
        lines = re.findall(r"^Requires-Dist: ([\w.-]+)(.*)", archive.read(path).decode(), re.MULTILINE)
    required = (each.replace("_", "-").lower() for each, condition in lines if "extra" not in condition)
    return [each for each in required if PACKAGE_OF.get(each) not in (None, PACKAGE_OF.get(name))]


def write_bundled(to: Path, wheels: Path) -> None:
    for wheel in wheels.glob("*.whl"):
        if distribution(wheel)[0] != "etcd-py" and (names := misplaced(wheel)):
            raise SystemExit(f"layout: {wheel.name} requires {', '.join(names)}; correct PACKAGE_OF")
    for package in PACKAGES:
        found = sorted(set(map(distribution, bundled_in(package, wheels))))
        provides = [f"Provides: bundled(python3dist({name})) = {version}\n" for name, version in found]
        (to / f"bundled-{package}.inc").write_text("".join(provides))


def main() -> None:
    if sys.argv[1] == "--bundled":
        write_bundled(*map(Path, sys.argv[2:]))
        return
    private, to, wheels = (Path(each) for each in sys.argv[1:4])
    shutil.rmtree(private, ignore_errors=True)
    to.mkdir(parents=True, exist_ok=True)
    owners: dict[str, str] = {}
    for wheel in sorted(wheels.glob("*.whl")):
        unpack(wheel, private, owners)
    link_equal_zones(private)
    for python in sys.argv[4:]:
        compile_for(python, private)
    for package, lines in lists(private, owners).items():
        (to / f"files-{package}").write_text("\n".join(lines) + "\n")
        (to / f"wheels-{package}").write_text("".join(f"{wheel}\n" for wheel in bundled_in(package, wheels)))


if __name__ == "__main__":
    main()
