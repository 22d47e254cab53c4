"""Keys to logrotate's entries; the real logrotate checks them and rotates files."""

from __future__ import annotations

import grp
import os
import pwd
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import CheckError, RenderError
from etcd_agent.model.settings import Template
from tests.plugin_support import (
    SECTIONS,
    Readme,
    plugin_module,
)
from tests.service_support import install, needs
from tests.waiting import WAIT_S

LOGROTATE = "/usr/sbin/logrotate"
ACCOUNT = f"{pwd.getpwuid(os.getuid()).pw_name} {grp.getgrgid(os.getgid()).gr_name}"
pytestmark = needs(LOGROTATE)

# An entry for a.log and b.log, and a pattern of the folder after two rotations; "ran" counts scripts.
KINDS: dict[str, tuple[dict[str, Any], str]] = {
    "web server": (
        {
            "paths": "*.log",
            "frequency": "daily",
            "rotate": 14,
            "compress": True,
            "delaycompress": True,
            "notifempty": True,
            "create": f"0640 {ACCOUNT}",
            "sharedscripts": True,
            "postrotate": "note",
        },
        "a.log a.log.1 a.log.2.gz b.log b.log.1 b.log.2.gz ran=2",
    ),
    "syslog": (
        {"paths": ["a.log", "b.log", "none.log"], "frequency": "weekly", "rotate": 4, "postrotate": "note"},
        "a.log.1 a.log.2 b.log.1 b.log.2 ran=4",
    ),
    "program that cannot reopen": (
        {"paths": "a.log", "copytruncate": True, "rotate": 1},
        "a.log a.log.1 b.log",
    ),
    "containers": (
        {"paths": "?.log", "size": "10M", "rotate": 1, "compress": True, "copytruncate": True},
        "a.log a.log.1.gz b.log b.log.1.gz",
    ),
    "login records": (
        {"paths": "a.log", "frequency": "monthly", "minsize": "1M", "create": "0664", "rotate": 1},
        "a.log a.log.1 b.log",
    ),
    "archive folder": (
        {"paths": "a.log", "olddir": "old", "rotate": 9, "maxage": 365},
        "b.log old/a.log.1 old/a.log.2",
    ),
    "dated files": (
        {"paths": "a.log", "dateext": True, "dateformat": "-%Y", "rotate": 9, "frequency": "yearly"},
        r"a.log a.log-\d{4} b.log",
    ),
    "database's own user": (
        {"paths": "a.log", "su": ACCOUNT, "rotate": 1, "missingok": False},
        "a.log.1 b.log",
    ),
    "upload of old logs": (
        {"paths": "*.log", "rotate": 1, "firstaction": "note", "prerotate": "note", "lastaction": "note"},
        "a.log.1 b.log.1 ran=8",
    ),
    "debug log": (
        {"paths": "a.log", "frequency": "hourly", "maxsize": "1G", "rotate": 0, "compress": False},
        "b.log",
    ),
}


def write(folder: Path, keys: dict[str, Any], **settings: Any) -> Path:
    (folder / "logs/old").mkdir(parents=True, exist_ok=True)
    (folder / "logs").chmod(0o755)
    settings |= {"folder": f"{folder}/logs", "scripts": {"note": ["true", f"echo >> {folder}/ran"]}}
    install("logrotate", [Template("logrotate:logrotate.conf.j2", f"{folder}/conf")], keys, settings)
    return folder / "conf"


@pytest.mark.parametrize("kind", KINDS)
def test_logrotate_rotates(kind: str, tmp_path: Path) -> None:
    entry, expected = KINDS[kind]
    logs, ran = tmp_path / "logs", tmp_path / "ran"
    logs.mkdir()
    for _ in range(2):
        for name in ("a.log", "b.log"):
            (logs / name).write_text("line\n")
        if not (tmp_path / "conf").exists():
            write(tmp_path, {"/logs/app": entry})
        # The second rotation of a dated file fails, because its name is taken.
        command = [LOGROTATE, "--force", "--state", "/dev/null", f"{tmp_path}/conf"]
        subprocess.run(command, check=not entry.get("dateext"), timeout=WAIT_S)
    found = sorted(str(path.relative_to(logs)) for path in logs.rglob("*") if path.is_file())
    assert re.fullmatch(expected, " ".join(found + ([f"ran={ran.stat().st_size}"] if ran.exists() else [])))


def test_single_keys_and_json_are_equivalent(tmp_path: Path) -> None:
    entry = {"paths": ["a", "b"], "create": "0640", "rotate": 3, "compress": False}
    whole = write(tmp_path, {"/logs/app": entry}).read_text()
    single = {f"/logs/app/{name}": value for name, value in entry.items()}
    assert write(tmp_path, single).read_text() == whole
    assert write(tmp_path, {"/logs/app": {**entry, "rotate": 1}, "/logs/app/rotate": 3}).read_text() == whole


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("paths", "/etc/shadow", "expected a relative path"),
        ("paths", "a/../../b", "expected a relative path"),
        ("paths", ".*/b", "expected a relative path"),
        ("olddir", "..", "expected a relative path"),
        ("dateformat", "/../%Y", "expected a format"),
        ("create", "4755 root root", "expected a value such as"),
        ("postrotate", "rm -r /", r"expected a name in the plugin's setting scripts \(note\)"),
        ("rotate", "-1", "expected an integer from 0"),
        ("compres", "true", "did you mean 'compress'"),
    ],
)
def test_wrong_keys(field: str, value: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(RenderError, match=f"key /logs/app.*{message}"):
        write(tmp_path, {"/logs/app/paths": "a", f"/logs/app/{field}": value})


def test_the_check_and_extra_lines(tmp_path: Path) -> None:
    keys = {"/logs/app/paths": "a"}
    text = write(tmp_path, keys, extra={"/": "nomail", "/logs/*": "shred"}).read_text()
    assert "\nnomail\n" in text and text.endswith("    shred\n}\n")
    # logrotate ignores an unknown directive, and then prints more than the agent keeps of an output.
    many = {f"/logs/n{number}/paths": f"n{number}" for number in range(200)}
    with pytest.raises(CheckError, match=f"{tmp_path}/conf:2 unknown option 'shredd'"):
        write(tmp_path, many, extra={"/": "shredd"})
    with pytest.raises(CheckError, match="unknown user 'no-such-user'"):
        write(tmp_path, {**keys, "/logs/app/create": "0640 no-such-user"})
    with pytest.raises(CheckError, match="/missing: exit status 127"):
        write(tmp_path, keys, program="/missing")
    assert (tmp_path / "conf").read_text() == text


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = Readme("logrotate")
    assert readme.sections == SECTIONS
    text = readme.render(tmp_path, monkeypatch)["/etc/logrotate.d/etcd-py-agent"]
    assert "/var/log/shop/*.log\n{\n    daily\n    rotate 14\n" in text and "USR1 shop.service\n" in text


def test_the_directives_that_an_included_file_inherits(tmp_path: Path) -> None:
    entry = "/var/log/a\n{\n  daily\n  postrotate\n    echo ${a}\n  endscript\n}\n"
    (tmp_path / "conf").write_text(f"# {{\n{entry}su root adm\ninclude /other\ninclude /own/\ncompress\n")
    read = plugin_module("logrotate.main_file").global_directives
    assert read(f"{tmp_path}/conf", "/own/file").split() == ["su", "root", "adm"]
    assert read(f"{tmp_path}/conf", "/elsewhere/file") == ""


def test_a_log_that_another_file_rotates_is_refused(tmp_path: Path) -> None:
    folder, main = tmp_path / "logrotate.d", tmp_path / "main"
    main.write_text(f"include {folder}\n")
    write(folder, {"/logs/app/paths": "own"}, conf=str(main))
    for name, log in {"rsyslog": "syslog", "twice": "syslog", "conf.rpmsave": "own"}.items():
        (folder / "logs" / log).touch()
        (folder / name).write_text(f"{folder}/logs/{log} {{\n}}\n")
        (folder / name).chmod(0o644)
    assert "/ow?\n" in write(folder, {"/logs/app/paths": "ow?"}, conf=str(main)).read_text()
    with pytest.raises(CheckError, match=f"duplicate log entry for {folder}/logs/syslog"):
        write(folder, {"/logs/app/paths": "sys*"}, conf=str(main))
