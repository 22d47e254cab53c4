"""Drop-ins from keys, checked by the real systemd-analyze; and the states of a unit, with a simulated
systemctl."""

from __future__ import annotations

import dataclasses
import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import ReloadError, RenderError
from etcd_agent.errors import ConfigError
from etcd_agent.model.results import Applied, Staged, StagedFile
from etcd_agent.model.settings import Health, Resource, Template
from tests.plugin_support import (
    SECTIONS,
    Readme,
    plugin_module,
    rendered,
    resource_of,
)
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S

WELL = {
    "LoadState": "loaded", "ActiveState": "active", "SubState": "running", "Result": "success",
    "NRestarts": "0", "MainPID": "42", "NeedDaemonReload": "no", "DropInPaths": "/d/app.service.d/50.conf",
}  # fmt: skip
SYSTEMCTL = """#!/bin/sh
echo "$*" >> {folder}/log
case $* in
*show*) cd {folder}; if [ -e second ] && [ -e looked ]; then cat second; else cat first; fi; touch looked ;;
*) test ! -e {folder}/fail || {{ echo "Failed to connect to bus" >&2; exit 1; }} ;;
esac
"""


def test_a_drop_in() -> None:
    resource = resource_of("systemd", {"unit": "app.service"})
    keys = {
        "/Service/Environment": '["A=1", "B=two words"]',
        "/Service/ExecStart": '["", "/bin/app"]',
        "/Unit/Description": "app",
        "/Socket/ListenStream": "[::1]:80",
    }
    assert rendered("systemd", resource, keys, "drop-in.conf.j2").splitlines()[1:] == [
        "", "[Service]", "Environment=A=1", "Environment=B=two words", "ExecStart=", "ExecStart=/bin/app",
        "", "[Socket]", "ListenStream=[::1]:80",
        "", "[Unit]", "Description=app",
    ]  # fmt: skip


def test_the_resource_can_restrict_the_directives_of_keys() -> None:
    settings = {"unit": "app.service", "directives": ["MemoryMax"], "extra": {"/Service": "Nice=5"}}
    resource, keys = resource_of("systemd", settings), {"/Service/MemoryMax": "1G"}
    assert rendered("systemd", resource, keys, "drop-in.conf.j2").endswith("\nMemoryMax=1G\nNice=5\n")
    with pytest.raises(RenderError, match="ExecStartPre: is not in the plugin's setting directives"):
        rendered("systemd", resource, {**keys, "/Service/ExecStartPre": "/bin/evil"}, "drop-in.conf.j2")


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("/Servise/Environment", "A=1", "expected the name of a section"),
        ("/Service/environment", "A=1", "expected the name of a directive"),
        ("/Service/Environment", "A=1\nExecStart=/bin/evil", "expected one line"),
        ("/Service/Environment", '["A=1", "x\\n[Unit]"]', "expected one line"),
        ("/Service/Environment", "A=1 \\", "backslash at its end"),
        ("/Service/Environment", " A=1", "expected one line without white space"),
        ("/Service/Environment/A", "1", "expected one value here"),
        ("/Service", "x", "expected one value here"),
    ],
)
def test_wrong_keys_and_values(key: str, value: str, message: str) -> None:
    with pytest.raises(RenderError, match=message):
        rendered("systemd", resource_of("systemd", {"unit": "app.service"}), {key: value}, "drop-in.conf.j2")


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not installed")
def test_the_real_systemd_analyze_checks_staged_drop_ins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every systemd has basic.target, which has no other drop-ins than the staged ones."""
    check = plugin_module("systemd.check")
    dest = "/etc/systemd/system/basic.target.d/50-test.conf"
    stage = tmp_path / "stage"
    stage.mkdir()

    def verify(text: str, path: str = dest, removed: tuple[str, ...] = ()) -> str:
        (stage / "file").write_text(text)
        staged = Staged(str(stage), (StagedFile(path, str(stage / "file"), True),), removed)
        return str(check.verify("systemd-analyze", "basic.target", staged, 20.0))

    assert verify("[Unit]\nDocumentation=https://example.com\n") == "None"
    unknown = verify("[Unit]\nNoSuchThing=1\n", removed=("/etc/systemd/system/basic.target.d/gone.conf",))
    assert unknown.startswith(f"systemd-analyze verify: {dest}:2: Unknown key")
    assert f"{dest}:2: " in verify("[Unit]\nJobTimeoutSec=soon\n")
    assert f"{dest}:1: " in verify("Description=no section\n")
    assert verify("anything", "/etc/app.conf") == "None", "other files are not checked"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["stage"]
    assert "cannot be started" in str(check.verify("/no/analyze", "basic.target", Staged(
        str(stage), (StagedFile(dest, str(stage / "file"), True),)), 5.0))  # fmt: skip


@dataclasses.dataclass
class Unit:
    """The unit app.service of a simulated systemctl, whose state is in files."""

    folder: Path
    resource: Resource

    def shows(self, then: dict[str, str] | None = None, **first: str) -> None:
        for name, values in (("first", {**WELL, **first}), ("second", then)):
            (self.folder / name).unlink(missing_ok=True)
            if values is not None:
                values = {**WELL, **first, **values}
                (self.folder / name).write_text("".join(f"{key}={value}\n" for key, value in values.items()))
        (self.folder / "looked").unlink(missing_ok=True)

    def health(self, *files: str) -> str:
        return str(
            plugin_module("systemd").agent_health(resource=self.resource, applied=Applied(1, files, files))
        )

    def reload(self, *files: str) -> str | None:
        (self.folder / "log").write_text("")
        done: str | None = plugin_module("systemd").agent_reload(
            resource=self.resource, applied=Applied(1, files, files)
        )
        return done

    @property
    def asked(self) -> list[str]:
        """The calls that change something."""
        return [
            line for line in (self.folder / "log").read_text().splitlines() if not line.startswith("show")
        ]


@pytest.fixture
def unit(tmp_path: Path) -> Unit:
    write_tree(tmp_path, {"systemctl": SYSTEMCTL.format(folder=tmp_path)})
    (tmp_path / "systemctl").chmod(0o755)
    settings = {"unit": "app.service", "systemctl": str(tmp_path / "systemctl"), "settle": "10ms"}
    resource = dataclasses.replace(resource_of("systemd", settings), health=Health(timeout_s=10.0))
    return Unit(tmp_path, resource)


def test_reload_and_restart(unit: Unit) -> None:
    """The usual case, a changed drop-in, is in tests/packages/booted/test_plugin_contract.py."""
    assert unit.reload("/etc/app.conf") and len(unit.asked) == 1, "no unit file, no daemon-reload"
    settings = dict(unit.resource.plugins["systemd"])
    unit.resource = dataclasses.replace(unit.resource, plugins={"systemd": {**settings, "action": "restart"}})
    assert (
        unit.reload("/lib/systemd/system/app.service") == "app.service: try-restart" and len(unit.asked) == 2
    )
    (unit.folder / "fail").touch()
    with pytest.raises(ReloadError, match="exit status 1: Failed to connect to bus"):
        unit.reload()
    unit.resource = dataclasses.replace(unit.resource, plugins={"systemd": {**settings, "action": "none"}})
    assert unit.reload("/d/app.service.d/50.conf") is None and unit.asked == []


@pytest.mark.parametrize(
    ("keys", "verb"),
    [
        (
            ["/app/Service/MemoryMax", "/app/Service/TimeoutStopSec", "/app/Unit/After"],
            "try-reload-or-restart",
        ),
        (["/app/Service/MemoryMax", "/app/Service/Environment"], "try-restart"),
        (["/app/Service/LimitNOFILE"], "try-restart"),
        (["/app/extra/Service"], "try-restart"),
        ([], "try-restart"),
    ],
)
def test_a_directive_that_needs_a_start_gets_a_restart(unit: Unit, keys: list[str], verb: str) -> None:
    files = ("/d/app.service.d/50.conf",)
    resource = dataclasses.replace(unit.resource, templates=(Template("systemd:drop-in.conf.j2", files[0]),))
    done = plugin_module("systemd").agent_reload(resource, Applied(1, files, files, keys=tuple(keys)))
    assert done == f"app.service: {verb}"


def test_a_unit_that_the_new_files_have_broken_is_started_with_the_old_ones(unit: Unit) -> None:
    unit.shows(ActiveState="failed")
    applied = Applied(1, ("/d/app.service.d/50.conf",), (), rollback=True)
    done = plugin_module("systemd").agent_reload(resource=unit.resource, applied=applied)
    assert done == "app.service: restart"
    asked = [line.removeprefix("--no-ask-password ") for line in unit.asked if "show" not in line]
    assert asked == ["daemon-reload", "reset-failed -- app.service", "restart -- app.service"]
    unit.shows(ActiveState="inactive")
    assert "not running" in str(
        plugin_module("systemd").agent_reload(resource=unit.resource, applied=applied)
    )


def test_a_unit_in_every_state(unit: Unit) -> None:
    drop_in = unit.folder / "app.service.d/50.conf"
    write_tree(unit.folder, {"app.service.d/50.conf": ""})
    unit.shows()
    assert unit.health() == "None"
    unit.shows(DropInPaths=f"/a {drop_in}")
    assert unit.health(str(drop_in)) == "None"
    for first, then, message in (
        ({"LoadState": "not-found"}, None, "app.service: not-found"),
        ({"NeedDaemonReload": "yes"}, None, "systemd has not read its files again"),
        ({"ActiveState": "failed", "Result": "exit-code"}, None, "failed (exit-code)"),
        ({"ActiveState": "activating", "SubState": "auto-restart"}, None, "activating, auto-restart"),
        ({"ActiveState": "activating"}, {"ActiveState": "active"}, "activating a moment ago"),
        ({}, {"NRestarts": "1", "MainPID": "43"}, "was restarted by systemd (1 times so far)"),
        ({}, {"MainPID": "43"}, "its main process is another one"),
        ({}, {"ActiveState": "failed", "Result": "core-dump"}, "failed (core-dump)"),
    ):
        unit.shows(then, **first)
        assert message in unit.health(), first
    unit.shows()
    assert f"systemd does not use {drop_in}" in unit.health(str(drop_in))
    unit.shows(ActiveState="inactive", SubState="dead")
    assert unit.health() == "None", "a stopped unit is healthy"
    settings = {**unit.resource.plugins["systemd"], "require_active": True}
    unit.resource = dataclasses.replace(unit.resource, plugins={"systemd": settings})
    assert unit.health() == "app.service: does not run"
    (unit.folder / "systemctl").write_text("#!/bin/sh\necho no bus >&2\nexit 1\n")
    with pytest.raises(ReloadError, match="no bus"):
        unit.health()


def test_settings() -> None:
    module = plugin_module("systemd")
    for wrong, message in (
        ({}, "unit is missing"),
        ({"unit": "app"}, "expected a unit"),
        ({"unit": "-x.service"}, "expected a unit"),
        ({"unit": "a.service", "action": "relod"}, "did you mean 'reload'"),
        ({"unit": "a.service", "untl": 1}, "unknown key"),
    ):
        with pytest.raises(ConfigError, match=message):
            module.settings_of(resource_of("systemd", wrong))
    good: Any = {"unit": "app@1.service"}
    for dest, refused in (
        ("/etc/systemd/system/app@1.service.d/a.conf", False),
        ("/etc/systemd/system/app@1.service.d/a.txt", True),
        ("/etc/systemd/system/app.service.d/a.conf", True),
    ):
        resource = resource_of("systemd", good, templates=(Template("systemd:drop-in.conf.j2", dest),))
        assert (module.agent_check_settings(resource=resource) is not None) == refused, dest


# The variables of environment files as distributions and projects have them.
ENVIRONMENTS = {
    "Java": {"JAVA_OPTS": "-Xmx2g -Dname=\"a b\" -XX:OnError='kill -9 %p'"},
    "proxy": {"http_proxy": "http://me:p%40ss@proxy:3128", "no_proxy": "localhost,.example.com,10.0.0.0/8"},
    "cluster": {"ETCD_INITIAL_CLUSTER": "a=https://10.0.0.1:2380,b=https://[fd00::2]:2380"},
    "options": {"OPTIONS": "", "ARGS": " --collector.ignore=^/(dev|proc)($|/) "},
    "database": {"DATABASE_URL": "postgresql://u:p@db/app?sslmode=require&a=b#c"},
    "password hash": {"ADMIN_HASH": "$2y$10$abc/${HOME}.`id`"},
    "key": {"TLS_KEY": "-----BEGIN KEY-----\n# abc\nOTHER=1\n-----END KEY-----\n"},
    "JSON": {"FEATURES": '{"a": ["b\\n", "it\'s $5"]}'},
    "locale": {"LANG": "de_DE.UTF-8", "TITLE": "Grüße; 漢字"},
    "share": {"SHARE": "\\\\server\\folder\\", "PATH": "/opt/app/bin:/usr/bin"},
}
# systemd has no command that reads an environment file, so this calls the function behind EnvironmentFile=.
LOAD = """
import ctypes, itertools, json, sys
found = ctypes.POINTER(ctypes.c_char_p)()
assert ctypes.CDLL(sys.argv[1]).load_env_file(None, sys.argv[2].encode(), ctypes.byref(found)) >= 0
print(json.dumps(dict(each.decode().split("=", 1) for each in itertools.takewhile(bool, found))))
"""


def test_systemd_reads_the_environment_file(tmp_path: Path) -> None:
    libraries = [
        path for at in ("lib*", "lib/*") for path in Path("/usr").glob(f"{at}/systemd/libsystemd-shared-*.so")
    ]
    if not libraries:
        pytest.skip("systemd is not installed")
    variables = {name: value for kind in ENVIRONMENTS.values() for name, value in kind.items()}
    keys = {f"/app/Environment/{name}": value for name, value in variables.items()}
    resource = resource_of(
        "systemd", {"unit": "a.service", "top": "/app", "extra": {"/Environment": "MORE=1"}}
    )
    (tmp_path / "file").write_text(rendered("systemd", resource, keys, "environment.j2"))
    read = subprocess.check_output(
        [sys.executable, "-c", LOAD, libraries[0], tmp_path / "file"], timeout=WAIT_S
    )
    assert json.loads(read) == {**variables, "MORE": "1"}
    for name, value in (("A-B", "c"), ("A", "\0"), ("A/B", "c")):
        with pytest.raises(RenderError, match="key /app/Environment/A"):
            rendered("systemd", resource, {f"/app/Environment/{name}": value}, "environment.j2")


def test_an_environment_file_needs_a_restart_and_a_reader(unit: Unit) -> None:
    templates = (Template("systemd:environment.j2", "/etc/app"),)
    unit.resource = dataclasses.replace(unit.resource, templates=templates)
    unit.shows(EnvironmentFiles="/etc/app (ignore_errors=no)\nEnvironmentFiles=/etc/b (ignore_errors=yes)")
    assert unit.reload("/etc/other") == "app.service: try-reload-or-restart"
    assert unit.reload("/etc/app") == "app.service: try-restart"
    assert unit.health("/etc/app") == "None"
    unit.shows(EnvironmentFiles="/usr/etc/app (ignore_errors=no)")
    assert "it needs EnvironmentFile=/etc/app" in unit.health("/etc/app")


def test_an_environment_file_without_a_reader_is_refused_before_a_restart(unit: Unit) -> None:
    resource = resource_of(
        "systemd",
        {**unit.resource.plugins["systemd"], "verify": False},
        templates=(Template("systemd:environment.j2", "/etc/app"),),
    )

    def refusal(*more: StagedFile) -> str:
        staged = Staged(str(unit.folder), (StagedFile("/etc/app", "/dev/null", True), *more))
        return str(plugin_module("systemd").agent_validate(resource, staged))

    unit.shows()
    assert "EnvironmentFile=-/etc/app" in refusal()
    write_tree(unit.folder, {"drop-in": "[Service]\nEnvironmentFile=/etc/app\n"})
    assert refusal(StagedFile("/d/app.service.d/a.conf", f"{unit.folder}/drop-in", True)) == "None"
    for state in ({"EnvironmentFiles": "/etc/app (ignore_errors=yes)"}, {"LoadState": "not-found"}):
        unit.shows(None, **state)
        assert refusal() == "None"


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = Readme("systemd")
    assert readme.sections == SECTIONS
    write_tree(tmp_path, {"templates/app.conf.j2": "x\n"})
    files = readme.render(tmp_path, monkeypatch)
    assert files["/etc/systemd/system/app.service.d/50-etcd.conf"].splitlines()[2:] == [
        "[Service]", "Environment=LEVEL=info", "Environment=REGION=eu", "ExecStart=",
        "ExecStart=/usr/bin/app --port 8080", "TimeoutStopSec=20s",
    ]  # fmt: skip
    assert """JAVA_OPTS='-Xmx2g -Dname="a b"'\n""" in files["/etc/default/worker"]
    drop_in = files["/etc/systemd/system/worker.service.d/50-etcd.conf"]
    assert drop_in.endswith("[Service]\nEnvironmentFile=/etc/default/worker\n")
