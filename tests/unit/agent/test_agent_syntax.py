"""The templates of plugins: the template may write syntax, but a value must not become syntax."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent import RenderError, syntax
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.model.syntax import PluginTemplates, Syntax
from etcd_agent.render.renderer import Renderer


def render(folder: Path, text: str, value: str) -> str:
    (folder / "a.j2").write_text(text)
    (folder / "own.j2").write_text("{{ getv('/a') }} {% include 'limits:a.j2' %}")
    renderer = Renderer(
        str(folder), plugin_templates={"limits": PluginTemplates(str(folder), {"a.j2": syntax.NGINX})}.get
    )
    sources = ("limits:a.j2", "own.j2") if "{% include" not in text else ("limits:a.j2",)
    resource = Resource("r", "r.toml", "", ("",), tuple(Template(src, f"/{src}") for src in sources))
    return renderer.render(resource, Snapshot(1, 1, {"/a": Entry(value.encode(), 1)}))[0].content.decode()


def test_a_template_may_write_syntax_and_a_value_may_not(tmp_path: Path) -> None:
    text = "a {\n    b {{ getv('/a') }};\n}\n"
    assert render(tmp_path, text, "word") == "a {\n    b word;\n}\n"
    for value in ("word; c", "word}", "a b", "a\n", "", "'", '"', "#", "$x", "a\\", "\u2028", "\x85"):
        with pytest.raises(RenderError, match=r"a\.j2:2: a value holds what nginx takes for structure"):
            render(tmp_path, text, value)


@pytest.mark.parametrize("each", [each for each in vars(syntax).values() if isinstance(each, Syntax)])
def test_every_syntax_rejects_control_characters_without_repeating_the_value(each: Syntax) -> None:
    for code in (*range(0x20), *range(0x7F, 0xA0), 0x2028, 0x2029):
        with pytest.raises(RenderError) as refused:
            each.check(f"secret{chr(code)}x")
        assert "secret" not in str(refused.value)
    assert each.check("::1%eth0") == "::1%eth0"


@pytest.mark.parametrize(
    "text", ["::1%x\n6.6.6.6 bank.example", "::1%1]:80 x", "::1%a b", "::1%\x00", "1.2.3.4%a"]
)
def test_the_scope_of_an_address_is_the_name_of_an_interface(text: str) -> None:
    with pytest.raises(ValueError):
        syntax.ip_address(text)


def test_addresses_keep_their_scope() -> None:
    assert str(syntax.ip_address("fe80::1%eth0.100")) == "fe80::1%eth0.100"


def test_quoted_text_is_escaped_by_the_syntax() -> None:
    text = syntax.Quoted("""a "b" 'c'; \\d""")
    assert syntax.NGINX.check(text) == '''"a \\"b\\" 'c'; \\\\d"'''
    assert syntax.HAPROXY.check(text) == """'a "b" '\\''c'\\''; \\d'"""
    assert syntax.NGINX.check(syntax.Quoted("")) == '""'
    for each, value in ((syntax.HOSTS, text), (syntax.NGINX, syntax.Quoted("a\nb"))):
        with pytest.raises(RenderError):
            each.check(value)


def test_text_that_is_derived_from_a_verbatim_line_is_checked() -> None:
    line = syntax.Verbatim("a b;")
    assert syntax.NGINX.check(line) == "a b;"
    with pytest.raises(RenderError):
        syntax.NGINX.check(line + "c")
