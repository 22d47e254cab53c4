"""The copy of the configuration for ``nginx -t``, with staged files, without removed ones, and
with all includes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from etcd_agent import CheckError, Staged, StagedFile
from tests.unit.agent.support import nginx_module, write_tree


def copy(folder: Path, files: dict[str, str], staged: dict[str, str], removed: tuple[str, ...] = ()) -> Any:
    """Lay out ``files`` below etc/, stage others, and copy; returns the tree."""
    tree = nginx_module("tree")

    etc = folder / "etc"
    write_tree(etc, files)
    (folder / "out").mkdir()
    entries = []
    for number, (dest, text) in enumerate(staged.items()):
        path = folder / f"staged-{number}"
        path.write_text(text)
        entries.append(StagedFile(str(etc / dest), str(path), True))
    return tree.copy_tree(
        str(etc / "nginx.conf"),
        Staged(str(folder), tuple(entries), tuple(str(etc / dest) for dest in removed)),
        str(folder / "out"),
    )


def flat(tree: Any, path: str | None = None) -> str:
    """The configuration as nginx reads it: includes of the copies replaced by their text."""
    grammar = nginx_module("grammar")
    text = Path(path or tree.main).read_text()
    includes = (each for each in grammar.statements(text) if each.name == "include")
    text = grammar.edited(text, ((each.start, each.end, flat(tree, each.arguments[0])) for each in includes))
    return " ".join(text.split())


def test_the_copy_has_staged_files_and_no_removed_ones(tmp_path: Path) -> None:
    files = {
        "nginx.conf": "a; include conf.d/*.conf; include one.conf; z;",
        "conf.d/1.conf": "one-old;",
        "conf.d/2.conf": "two;",
        "conf.d/4.conf": "four;",
        "conf.d/.hidden.conf": "hidden;",
        "conf.d/5.txt": "text;",
        "one.conf": "plain;",
    }
    tree = copy(tmp_path, files, {"conf.d/1.conf": "one-new;", "conf.d/3.conf": "three;"}, ("conf.d/4.conf",))
    assert flat(tree) == "a; one-new; two; three; plain; z;"
    assert (tmp_path / "etc/conf.d/1.conf").read_text() == "one-old;"


def test_nested_quoted_and_absolute_includes_and_comments(tmp_path: Path) -> None:
    files = {
        "nginx.conf": f"""
http {{ # include comment.conf;
    set $x "include 'not.conf';";
    include "{tmp_path}/etc/inner.conf";
    log_format a 'include no.conf;'
      'b';
}}
""",
        "inner.conf": "include sub/x.conf; inner;",
        "sub/x.conf": "x;",
    }
    tree = copy(tmp_path, files, {"sub/x.conf": "new-x;"})
    assert "new-x; inner;" in flat(tree)
    assert "set $x \"include 'not.conf';\";" in flat(tree)


def test_lines_keep_their_numbers_and_messages_their_names(tmp_path: Path) -> None:
    tree = copy(tmp_path, {"nginx.conf": "a;\ninclude\n x.conf;\nb;\n"}, {"x.conf": "x;\n"})
    lines = Path(tree.main).read_text().split("\n")
    assert lines[0] == "a;" and lines[3] == "b;"
    (copied,) = [path for path in tree.originals if path != tree.main]
    assert (
        tree.translate(f'unknown directive "x" in {copied}:1')
        == f'unknown directive "x" in {tmp_path}/etc/x.conf:1'
    )


def test_relative_paths_still_find_other_files(tmp_path: Path) -> None:
    copy(
        tmp_path,
        {"nginx.conf": "include x.conf;", "cert.pem": "pem"},
        {"x.conf": "ssl_certificate cert.pem;"},
    )
    assert (tmp_path / "out/cert.pem").read_text() == "pem"


def test_a_new_file_is_found_through_a_symlink(tmp_path: Path) -> None:
    write_tree(tmp_path / "etc", {"available/.keep": ""})
    (tmp_path / "etc/enabled").symlink_to("available")
    tree = copy(
        tmp_path, {"nginx.conf": "include enabled/[^x]*;"}, {"available/a": "a;", "available/x": "x;"}
    )
    assert flat(tree) == "a;"


def test_a_file_that_includes_itself_is_refused(tmp_path: Path) -> None:
    with pytest.raises(CheckError, match="includes itself"):
        copy(
            tmp_path,
            {"nginx.conf": "include a.conf;", "a.conf": "include b.conf;"},
            {"b.conf": "include a.conf;"},
        )


def test_a_missing_include_is_left_to_nginx(tmp_path: Path) -> None:
    tree = copy(tmp_path, {"nginx.conf": "include x.conf; include gone.conf;"}, {"x.conf": "x;"})
    assert "include gone.conf;" in Path(tree.main).read_text()


def test_no_main_file(tmp_path: Path) -> None:
    with pytest.raises(CheckError, match=r"nginx.conf: cannot be read for the check: No such file"):
        copy(tmp_path, {}, {})


def test_a_long_chain_of_includes_is_refused_in_one_line(tmp_path: Path) -> None:
    read = nginx_module("configuration").Configuration
    for number in range(600):
        (tmp_path / f"{number}.conf").write_text(f"include {number + 1}.conf;")
    assert len(read(f"{tmp_path}/550.conf").files) == 50
    with pytest.raises(CheckError, match="is included through more than 100 other files"):
        read(f"{tmp_path}/0.conf")


def test_only_changed_files_and_those_that_include_them_are_copied(tmp_path: Path) -> None:
    etc = tmp_path / "etc"
    files = {
        "nginx.conf": "include sites/*;",
        "sites/changed": f"include {etc}/lists/changed;",
        "sites/same": f"include {etc}/lists/same;",
        "sites/new": f"include {etc}/lists/n*;",
        "sites/gone": f"include {etc}/lists/g*;",
        "sites/log": f"access_log {tmp_path}/log;",
        "sites/w[1]": "wildcard;",
        "lists/changed": "old;",
        "lists/same": "same;",
        "lists/gone": "gone;",
    }
    staged = {"lists/changed": "changed;", "lists/same": "same;", "lists/new": "new;"}
    tree = copy(tmp_path, files, staged, ("lists/gone",))
    in_place = set(tree.configuration.files) - set(tree.originals.values())
    assert in_place == {f"{etc}/sites/same", f"{etc}/lists/same"}
    assert flat(tree).startswith("changed; access_log ") and flat(tree).endswith("; new; same; wildcard;")
