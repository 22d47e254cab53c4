"""The notices of third-party code are complete, and the License of the spec covers that code."""

import re
import runpy
import zipfile

import pytest

from tests.markdown import ROOT, read

NOTICES = runpy.run_path(str(ROOT / "packaging/rpm/notices.py"))
Component, notices = NOTICES["Component"], NOTICES["notices"]
TAG = re.search(r"^License: +(.*)", read("packaging/rpm/etcd-py.spec"), re.MULTILINE)[1]


@pytest.mark.parametrize(
    ("expression", "is_covered"),
    [
        ("MIT", True),
        ("MIT-0", False),
        ("GPL-3.0 OR MIT", True),
        ("MIT AND Zlib", False),
        ("MIT AND Zlib OR ISC", True),
        ("Zlib AND (MIT OR ISC)", False),
        ("ISC AND (Zlib OR (MIT AND ISC))", True),
        ("MIT WITH an-exception", False),
    ],
)
def test_expressions(expression, is_covered):
    assert NOTICES["is_covered"](expression, {"MIT", "ISC"}) == is_covered


def test_the_spec_names_the_licences_of_all_linked_crates(monkeypatch):
    monkeypatch.chdir(ROOT)
    crates = NOTICES["linked_crates"]()
    names = {crate.name for crate in crates}
    assert {"tokio", "aws-lc-sys", "rusqlite"} <= names and not {"etcd-py-wire", "pyo3-macros"} & names
    assert all(crate.licence for crate in crates)
    notices([crate._replace(texts=("a text",)) for crate in crates], TAG)


def test_the_build_stops_at_a_missing_text_or_licence():
    with pytest.raises(SystemExit, match="bare 1 has no licence file"):
        notices([Component("bare", "1", "MIT")], TAG)
    with pytest.raises(SystemExit, match=r"strict 1 is under GPL-3\.0; add that to License"):
        notices([Component("strict", "1", "GPL-3.0", ("a text",))], TAG)


def test_each_file_of_a_wheel_is_passed_on_and_a_shared_text_once(tmp_path):
    with zipfile.ZipFile(tmp_path / "a.whl", "w") as wheel:
        wheel.writestr("a-1.dist-info/METADATA", "Name: a\nVersion: 1\nLicense-Expression: MIT\n")
        wheel.writestr("a-1.dist-info/LICENSE", "the shared text")
        wheel.writestr("a-1.dist-info/licenses/AUTHORS", "© the authors")
    other = Component("b", "2", "ISC", ("the shared text\n",))
    text = notices([NOTICES["wheel_with_texts"](tmp_path / "a.whl"), other], TAG)
    assert "a 1: MIT\nb 2: ISC\n" in text and "\na 1\nb 2\n" in text
    assert text.count("the shared text") == text.count("© the authors") == 1
