"""``keep_other_lines``: the agent's lines in an application's own environment or properties file."""

from __future__ import annotations

import io

import javaproperties
import pytest
from dotenv import dotenv_values
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent import RenderError
from tests.plugin_support import plugin_module

shared = plugin_module("database").shared_file
BEGIN, END = shared.BEGIN.decode(), shared.END.decode()


def merged(own: str, present: str, form: object = shared.ENVIRONMENT) -> str:
    return str(shared.merged(form, "/a", own.encode(), present.encode("latin-1")).decode("latin-1"))


def test_the_lines_take_the_place_of_the_old_ones_and_go_with_their_keys() -> None:
    first = merged("URL=new\nSSL=on\n", "# Café\r\nURL=old\nB=$URL\nURL=older\nC=1")
    assert first == f"# Café\r\n{BEGIN}\nURL=new\nSSL=on\n{END} URL SSL\nB=$URL\nC=1"
    assert merged("URL=newer\n", first) == f"# Café\r\n{BEGIN}\nURL=newer\n{END} URL\nB=$URL\nC=1"


def test_exported_variables_stay_exported() -> None:
    first = merged("URL=a\n", "export URL=old\n")
    assert merged("URL=b\nSSL=on\n", first) == f"{BEGIN}\nexport URL=b\nexport SSL=on\n{END} URL SSL\n"


def test_a_line_that_someone_adds_between_the_marks_stays() -> None:
    first = merged("URL=a\n", "A=1\n")
    edited = merged("URL=b\n", first).replace("URL=b\n", "URL=b\n# mine\nPOOL=5\n")
    assert merged("URL=a\n", edited) == f"{first}# mine\nPOOL=5\n"
    restored = shared.restored(shared.ENVIRONMENT, "/a", first.encode(), edited.encode())
    assert restored.decode() == f"{first}# mine\nPOOL=5\n"


def test_other_profiles_of_spring_stay() -> None:
    other = "#---\nspring.config.activate.on-profile=test\nurl=h2\n"
    assert merged("url=a\n", f"a=1\n{other}", shared.PROPERTIES) == f"a=1\n{BEGIN}\nurl=a\n{END} url\n{other}"


@pytest.mark.parametrize("marks", [BEGIN, END, f"{END}\n{BEGIN}", f"{BEGIN}\n{END}\n{BEGIN}\n{END}"])
def test_wrong_marks_are_refused(marks: str) -> None:
    with pytest.raises(RenderError, match="/a:2: expected one line"):
        merged("URL=a\n", f"A=1\n{marks}\nB=2\n")


VARIABLES = [
    "A=1",
    "URL=old",
    " export URL = 'a\nB=1'",
    'KEY="x\\"\nURL=inside\n"',
    "# URL=no",
    "URL_2=a",
    "",
]
VARIABLES += ["C=it's # 'so", f"D='\n{END}\n'", "URL="]
PROPERTIES = ["a=1", "url=old", " url : a\\\n  b=1", "key=x\\\nurl=inside", "# no\\", "url2 a", "", "c=\\\\"]
PROPERTIES += ["! url=no", "url", "url\\=x=1", "d=\\"]


@settings(max_examples=200, deadline=None, derandomize=True)
@given(st.lists(st.sampled_from(VARIABLES), max_size=6), st.sampled_from(["\n", "\r\n"]))
def test_dotenv_reads_all_other_variables_as_before(lines: list[str], line_end: str) -> None:
    present = line_end.join(lines)
    result = merged('URL="new\nA=2"\n', present)
    expected = {**dotenv_values(stream=io.StringIO(present)), "URL": "new\nA=2"}
    assert dotenv_values(stream=io.StringIO(result)) == expected
    assert merged('URL="new\nA=2"\n', result) == result


@settings(max_examples=200, deadline=None, derandomize=True)
@given(st.lists(st.sampled_from(PROPERTIES), max_size=6), st.sampled_from(["\n", "\r\n"]))
def test_java_reads_all_other_properties_as_before(lines: list[str], line_end: str) -> None:
    present = line_end.join(lines)
    result = merged("url=new\n", present, shared.PROPERTIES)
    assert javaproperties.loads(result) == {**javaproperties.loads(present), "url": "new"}
    assert merged("url=new\n", result, shared.PROPERTIES) == result


@pytest.mark.parametrize("export", ["", "export "])
def test_a_rollback_restores_only_the_agents_lines(export):
    def restored(saved, present):
        return shared.restored(shared.ENVIRONMENT, "/a", saved.encode(), present.encode()).decode()

    original = f"A=1\n{export}URL=mine"
    first = merged("URL=first\n", original)
    second = merged("URL=second\n", first)
    assert (restored(first, second), restored(original, second)) == (first, original)
    assert restored(first, f"{second}B=2\n") == f"{first}B=2\n"
    assert restored(original, f"{second}B=2\n") == f"{original}\nB=2\n"
