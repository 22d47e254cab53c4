"""``check-config`` finds errors without the store that would otherwise fail the first apply, or
a later one."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import ConfigError
from etcd_agent.operations.config_check import missing_program, problems
from tests.unit.agent.support import load_config, write_tree


def found(folder: Path, template: str, extra: str = "", dest: str = "out", head: str = "") -> list[str]:
    """The errors of a resource with this template, without the names of its files."""
    resource = (
        f'[resource]\nkeys = ["/a", "/dir/sub"]\n[[template]]\nsrc = "t"\ndest = "{folder}/{dest}"\n{extra}'
    )
    config = load_config(folder, {"r": resource}, {"t": template, "there": "{{ mine }}{{ other }}"}, head)
    said = list(problems(config, applier_of(config)))
    return [each.removeprefix(f"{folder}/conf.d/r.toml: ").replace(str(folder), "F") for each in said]


@pytest.mark.parametrize(
    ("template", "wanted"),
    [
        ('{% if exists("/a") %}\n{{ sprintf("x") }}{% endif %}', ["t:2: 'sprintf' is undefined"]),
        ('{% if exists("/a") %}{{ 1 | nosuch }}{% endif %}', ["t:1: no filter named 'nosuch'"]),
        ('{% if exists("/a") %}{{ 1 is nosuch }}{% endif %}', ["t:1: no test named 'nosuch'"]),
        ('{% include "nothere" %}', ["t:1: template 'nothere' does not exist"]),
        ('{% include "nothere" ignore missing %}{% include ["no", "empty"] ignore missing %}', []),
        ('{% set mine = 1 %}{% include ["nothere", "there"] %}', ["there:1: 'other' is undefined"]),
        ('{% if false %}{{ getv("/b") }}{% endif %}', ["t:1: key '/b' lies outside the resource's keys"]),
        ('{{ gets("/b/*") }}{{ lsdir("/dirty") }}', ["t:1: key '/b' lies", "t:1: key '/dirty' lies"]),
        ('{{ ls("/dir") }}{{ getv("/a/below", "") }}{{ get("/dir/sub/x") }}{{ getv(host) }}', []),
        ("{% for x in range(3) %}{{ loop.index }}{{ x }}{{ labels.rack }}{{ revision }}{% endfor %}", []),
        ("{% macro m(x) %}{{ x | toUpper }}{% endmacro %}{{ m(1) }}{{ split('a', 'b') }}", []),
        (
            "{{ thing | default(1) }}{% if other is defined %}{{ other }}{% endif %}{{ item }}",
            ["t:1: 'item' is"],
        ),
        ('{% if exists("/a") %}{% set x = 1 %}{{ x }}{% endif %}', []),
        ("{% if %}", ["t:1: Expected an expression"]),
        ('{% if false %}{{ 10 ** 10 ** 10 }}{% include "a" * 10 ** 15 %}{% endif %}', []),
    ],
)
def test_templates(tmp_path: Path, template: str, wanted: list[str]) -> None:
    said = found(tmp_path, template)
    assert len(said) == len(wanted), said
    for line, begins in zip(said, wanted, strict=True):
        assert line.startswith(begins)


@pytest.mark.parametrize(
    ("template", "is_wrong"),
    [
        ('{{ getv("/b") }}', True),
        ('{% if false %}{{ get("/ab").Value }}{% endif %}', True),
        ('{{ getv("/a") }}{{ getv("/a/below") }}{{ getv("/other/x") }}{{ getv("/b", "default") }}', False),
        ('{% if exists("/b") %}{{ getv("/b") }}{% endif %}{{ gets("/b/*") }}', False),
    ],
)
def test_a_file_of_confd_needs_a_key_outside_its_keys(tmp_path: Path, template: str, is_wrong: bool) -> None:
    resource = f'[template]\nprefix = "/p"\nkeys = ["/a", "../other"]\nsrc = "t"\ndest = "{tmp_path}/out"\n'
    config = load_config(tmp_path, {"r": resource}, {"t": template})
    said = list(problems(config, applier_of(config)))
    assert ["lies outside the resource's keys" in line for line in said] == [True] * is_wrong


def test_folders_programs_and_owners(tmp_path: Path) -> None:
    assert found(tmp_path, "", dest="no/out") == [
        "F/no/out: there is no directory F/no (make_directories = true makes it)"
    ]
    assert found(tmp_path, "", "make_directories = true", dest="no/sub/out") == []
    (tmp_path / "file").touch()
    assert len(found(tmp_path, "", "make_directories = true", dest="file/out")) == 1
    assert found(tmp_path, "", 'owner = "nosuchuser"') == ["F/out: this host has no user 'nosuchuser'"]
    commands = """[check]
cmd = ["nosuch1", "x"]
[reload]
cmd = "X=1 nosuch2 && true"
[health]
cmd = ["/no/such3"]"""
    assert found(tmp_path, "", commands) == [
        "check.cmd: there is no program 'nosuch1'",
        "reload.cmd: there is no program 'nosuch2'",
        "health.cmd: there is no program '/no/such3'",
    ]
    assert found(tmp_path, "", commands, head="sync_only = true\n") == [], "no command is needed"


def test_no_resource_at_all(tmp_path: Path) -> None:
    config = load_config(tmp_path, {}, {})
    (said,) = problems(config, applier_of(config))
    assert said == f"{tmp_path}/agent.toml: there is no resource file {tmp_path}/conf.d/*.toml"
    service = '[service]\naddress = "127.0.0.1:80"\n[check]\ncmd = ["nosuch"]\n'
    write_tree(tmp_path, {"services.d/web.toml": service})
    config = load_config(tmp_path, {}, {})
    (said,) = problems(config, applier_of(config))
    assert said == f"{tmp_path}/services.d/web.toml: check.cmd: there is no program 'nosuch'"


@pytest.mark.parametrize(
    "command",
    [
        None,
        ("sh", "-c", "x"),
        "test -e /x",
        "! grep x",
        "if true; then nosuch; fi",
        "(nosuch)",
        "'",
        "$X",
        ("{{src}}",),
    ],
)
def test_a_command_that_may_exist_is_not_reported(command: str | tuple[str, ...] | None) -> None:
    assert missing_program(command) == ""


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            'src = "t"\ndest = "/x"\nkeys = ["/a"]',
            "r.toml:1:1: 'src' stands before any header: expected [template]",
        ),
        ('[[templates]]\nsrc = "t"', "r.toml:1:3: unknown key 'templates'; did you mean 'template'?"),
        ('[templat]\nsrc = "t"', "r.toml:1:2: unknown key 'templat'; did you mean 'template'?"),
        ('keys = ["/a"]\n[template]\nsrc = "t"', "r.toml:1:1: 'keys' stands before any header"),
        (
            '[template]\nsrc = "t"\nkey = ["/a"]',
            "r.toml:3:1: unknown key 'template.key'; did you mean 'keys'?",
        ),
        (
            '[resource]\nkeys = ["/a"]\n[[template]]\nsrc = "t"\ndst = "/x"',
            "r.toml:5:1: unknown key 'template.dst'",
        ),
    ],
)
def test_the_line_of_the_error_is_named(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config(tmp_path, {"r": text}, {})
    assert message in str(caught.value)
