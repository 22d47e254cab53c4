"""The guards of a shared file, against a shell and a reader of properties."""

from __future__ import annotations

import json
import subprocess

import javaproperties
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent import RenderError
from etcd_agent.model.settings import Template
from tests.plugin_support import plugin_module, resource_of, snapshot_of
from tests.waiting import WAIT_S

plugin = plugin_module("database")
shared = plugin.shared_file
ENVIRONMENT, PROPERTIES = shared.ENVIRONMENT, shared.PROPERTIES
COMMANDS = [
    "URL=old",
    "export URL='o ld'",
    "A=1",
    'export B="2\nfi"',
    "unset URL",
    "A=3 URL=old",
    "URL=a B=4",
]
COMMANDS += ["URL=$(\necho a\n)", "export A='5' \\\nURL=old", "B=x'\nURL=in\n'", "URL=a \\\nA=6", "false"]
FRAMES = ["%s\n%s", "%s\n%s # it's\n:", "%s; %s", "%s;%s", "%s && %s", "%s ||\n%s", "(\n%s\n)\n%s"]
FRAMES += ["if false; then\n%s\nelse\n%s\nfi", "case a in\nb)\n%s;;\na)\n%s\n;;\nesac", "f() {\n%s\n}\n%s"]
FRAMES += ["while false; do\n%s\ndone\n%s", "%s\nread A <<E\nURL=here\nE\n%s"]
SCRIPTS = st.recursive(
    st.sampled_from(COMMANDS),
    lambda inner: st.builds(str.__mod__, st.sampled_from(FRAMES), st.tuples(inner, inner)),
    max_leaves=4,
)
PIECES = [
    b"URL=",
    b"password",
    b"export ",
    b"if ",
    b"fi",
    b"<<a",
    b"#---\n",
    b"jdbc:",
    b"mysql://",
    b"\\u0061",
]
PIECES += [bytes([byte]) for byte in b"a='\"`\\\n\r \xff\0#$(){};&|@:%"]


def conflicts(present: bytes, form: object = ENVIRONMENT) -> list[object]:
    return list(plugin.conflicts.before_first_write(form, "/a", b"URL=new\n", present, {}, []))


def by_shell(script: bytes) -> list[bytes]:
    command = ["/bin/sh", "-c", script + b'\nprintf "%s|" "$URL" "$A" "$B"']
    return subprocess.check_output(command, env={}, timeout=WAIT_S).split(b"|")


@settings(max_examples=500, deadline=None, derandomize=True)
@given(SCRIPTS.map(str.encode))
def test_a_shell_keeps_the_other_variables_and_gets_the_new_value(present: bytes) -> None:
    try:
        result = shared.merged(ENVIRONMENT, "/a", b"URL=new\n", present)
    except RenderError:
        assert conflicts(present)
        return
    url, *others = by_shell(result)
    assert others == by_shell(present)[1:]
    assert url == b"new" or conflicts(present)


@settings(max_examples=500, deadline=None, derandomize=True)
@given(st.lists(st.sampled_from(PIECES), max_size=20).map(b"".join))
def test_any_bytes_get_a_verdict(present: bytes) -> None:
    assert all("/a" in str(each) or "init" in str(each) for each in conflicts(present, PROPERTIES))
    assert all("/a" in str(each) or "init" in str(each) for each in conflicts(present))


@settings(max_examples=300, deadline=None, derandomize=True)
@given(st.text("aA='\"`\\\n #$(){};&|<"), st.sampled_from([b"", b"export URL=a\n", b"A=it's\"(\n"]))
def test_the_agent_accepts_its_own_lines(value: str, present: bytes) -> None:
    own = plugin.envfile.lines({"URL": value, "B": value}).encode()
    first = shared.merged(ENVIRONMENT, "/a", own, present)
    assert shared.merged(ENVIRONMENT, "/a", own, first) == first


@settings(max_examples=200, deadline=None, derandomize=True)
@given(st.dictionaries(st.text("a.=: \\é", min_size=1), st.text("a=: #\\\né")))
def test_properties_are_read_as_written(properties: dict[str, str]) -> None:
    found = plugin.assignments.read(PROPERTIES, javaproperties.dumps(properties).encode())
    assert {each.name: each.value for each in found} == properties


def test_a_variable_that_is_added_to_the_agents_line_survives() -> None:
    first = shared.merged(ENVIRONMENT, "/a", b"URL=first\n", b"A=1\n")
    edited = first.replace(b"first", b"second B=2")
    with pytest.raises(RenderError, match="/a:3: URL shares its line"):
        shared.merged(ENVIRONMENT, "/a", b"URL=third\n", edited)
    assert by_shell(shared.restored(ENVIRONMENT, "/a", first, edited)) == [b"first", b"1", b"2", b""]


def test_lines_inside_a_single_branch_are_still_written() -> None:
    first = shared.merged(ENVIRONMENT, "/a", b"URL=a\n", b"if true; then\nURL=old\nfi\n")
    assert by_shell(shared.merged(ENVIRONMENT, "/a", b"URL=b\n", first))[0] == b"b"


@pytest.mark.parametrize(
    ("src", "later", "warns"),
    [
        ("env", b"unset URL\n", True),
        ("env", b"A=1 URL=old\n", True),
        ("env", b"export URL\nA=$URL\n", False),
        ("spring.properties", b"#---\nURL=old\n", True),
        ("spring.properties", b"#---\nspring.config.activate.on-profile=test\nURL=old\n", False),
    ],
)
def test_each_pass_warns_of_an_override(src: str, later: bytes, warns: bool) -> None:
    templates = (Template(f"database:{src}.j2", "/a"),)
    resource = resource_of("database", {"keep_other_lines": True}, templates=templates)
    assert len(plugin.agent_adapt(resource, {"/a": b"URL=a\n"}, {"/a": b"URL=b\n" + later}).warnings) == warns


def test_the_probe_reads_the_present_login_from_the_files_own_names() -> None:
    resource = resource_of("database", templates=(Template("database:env.j2", "/a"),))
    chosen = {"name": "", "env_prefix": "", "variables": {"U": "user", "J": "jdbc_url"}}
    keys = plugin.existing_login.as_keys(resource, {"/a": b"U=ann\nJ=jdbc:a\n"}, snapshot_of({}), **chosen)
    assert [json.loads(entry.value) for entry in keys.entries.values()] == [{"user": "ann", "url": "jdbc:a"}]
