"""`convert` reads each file that the original program reads, and names each one that it leaves out."""

from __future__ import annotations

from pathlib import Path

from tests.convert.originals import Cases
from tests.convert.support import convert, rendered
from tests.unit.agent.support import write_tree


def block(name: str, setting: str = 'contents = "<<1>>"') -> str:
    return f'template {{\r\n  {setting}\r\n  destination = "/out/{name}"\r\n}}\r\n'


def test_the_files_of_consul_template(tmp_path: Path) -> None:
    files = {name: "\ufeff" + block(name) for name in ("a.cfg", "b", ".c.conf")}
    files |= {"sub/d.hcl": block("d", 'source = "d.json"'), "sub/d.json": "{<<2>>}", "README": "Read this!"}
    files["z.hcl"] = 'default_delimiters {\n left = "<<"\n right = ">>"\n}'
    write_tree(tmp_path / "old", files)
    (tmp_path / "old/sub/loop").symlink_to("..")
    result = convert("consul-template", tmp_path / "old", tmp_path / "new")
    assert result.exit_code == 0 and [line.count("README") for line in result.stderr.splitlines()] == [1]
    assert rendered(tmp_path / "new", Cases({}, {}, {})) == {
        "a.cfg": "1",
        "b": "1",
        ".c.conf": "1",
        "d": "{2}",
    }

    write_tree(tmp_path / "old", {"e": block("e", "contents = \u201cx\u201d"), "b.bak": block("b")})
    result = convert("consul-template", tmp_path / "old", tmp_path / "other")
    assert result.exit_code == 3
    assert "e:2: not HCL: a curly quote" in result.stderr and "b.bak: an earlier template" in result.stderr


def test_the_files_of_confd(tmp_path: Path) -> None:
    names = {".a.toml": "a", ".sub/b.toml": "b", "c_toml": "c", "d.toml.off": "d"}
    files = {
        f"conf.d/{name}": f'[Template]\r\nsrc = "t"\r\ndest = "/out/{dest}"\r\nkeys = ["/a",,]\r\n'
        for name, dest in names.items()
    }
    write_tree(tmp_path / "old", files | {"templates/t": "x", "templates/unused": ""})
    result = convert("confd", tmp_path / "old", tmp_path / "new")
    assert result.exit_code == 0
    assert "d.toml.off: is left out" in result.stderr and "unused: is left out" in result.stderr
    assert rendered(tmp_path / "new", Cases({}, {}, {})) == dict.fromkeys("abc", "x")
