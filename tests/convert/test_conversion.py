"""`convert`: settings and resources, the marks for what has no translation, and hostile input."""

from __future__ import annotations

import json
import os
import random
import re
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path

import jinja2
import pytest

from etcd_agent.config.agent_file import load
from etcd_agent.convert import hcl
from etcd_agent.convert.calls import CONFD, CONSUL_TEMPLATE
from etcd_agent.convert.go_lexer import SourceError
from etcd_agent.convert.translator import translate
from etcd_agent.errors import ConfigError, FilesError, RenderError
from etcd_agent.render.renderer import Renderer
from tests.convert.originals import Cases, cases
from tests.convert.support import convert, output_of, rendered

MUTATIONS = int(os.environ.get("MUTATIONS", "1500"))
RESOURCE = '[template]\n# Kept.\nsrc = "a.tmpl" # This too.\ndest = "/out/a"\nkeys = ["/a"]\n'
HCL = r"""
# A comment.
consul { address = "127.0.0.1:8500" }
wait = "2s:10s"
template {
  destination = "/out/a.conf"  // another comment
  contents = <<-END
    [[ key "app/name" ]] {{ x }} [[ range ls (printf "zones/%s/hosts" (env "ZONE")) ]][[ .Key ]][[ end ]]
    END
  left_delimiter = "[["
  right_delimiter = "]]"
  perms = 0640
  user = "root"
  backup = true
  exec { command = ["sh", "-c", "echo \"${HOME}\""], timeout = "5s" }
  wait { min = "1s" max = "3s" }
}
/* The same file name. */
template { destination = "/other/a.conf", source = "/gone/b.ctmpl", command = "true" }
"""


def folder_with(folder: Path, files: Mapping[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def test_the_settings_and_resources_of_confd(tmp_path: Path) -> None:
    settings = (
        'nodes = ["a:2379"]\nscheme = "https"\nlog-level = "warn"\ninterval = 30\nprefix = "p"\ntable = "t"'
    )
    files = {
        "confd.toml": settings,
        "conf.d/sub/a.toml": "\ufeff" + RESOURCE,
        "templates/a.tmpl": "{{datetime}}",
    }
    result = convert("confd", folder_with(tmp_path / "old", files), tmp_path / "new")
    assert result.exit_code == 0
    assert "confd.toml: table is left out" in result.stderr and 'set backend = "etcd"' in result.stderr
    config = load(str(tmp_path / "new/agent.toml"))
    assert (config.nodes, config.log_level, config.prefix) == (("https://a:2379",), "warning", "/p")
    assert [(each.name, each.interval_s) for each in config.resources] == [("sub-a", 30)]
    text = (tmp_path / "new/conf.d/sub-a.toml").read_text()
    assert re.sub("interval.*\n", "", text) == RESOURCE.replace("a.tmpl", "a.j2")


def test_the_functions_and_includes_of_the_fork(tmp_path: Path) -> None:
    main = """{{$base := dict "a" 1 "b" (list "x" 2.0)}}{{include "parts/head.tmpl" $base}}
{{include "parts/head.tmpl" (fromJson `{"a": "<"}`) | nindent 2}}
{{$base.c | default "d"}} {{ternary "y" "n" (empty $base.a)}} {{coalesce $base.c "" "e"}} {{keys $base}}
{{append $base.b 3 | toJson}} {{pluck "a" $base $base}} {{hasKey $base "b"}} {{"a b" | snakecase | squote}}
{{regexReplaceAll "a(.)" "ab" "${1}c"}} {{trimPrefix "ab" "a" | repeat 2 | quote}}"""
    files = {"conf.d/a.toml": RESOURCE, "templates/a.tmpl": main}
    files["templates/parts/head.tmpl"] = '{{base "/x/y"}}\n{{toJson .}}'
    assert convert("confd", folder_with(tmp_path / "old", files), tmp_path / "new").exit_code == 0
    assert rendered(tmp_path / "new", Cases({}, {}, {}))["a"].split("\n") == [
        "y", '{"a":1,"b":["x",2]}', "", "  y", '  {"a":"\\u003c"}', "d n e [a b]",
        '["x",2,3] [1 1] true \'a_b\'', 'bc "bb"',
    ]  # fmt: skip


def test_what_is_left_to_a_person_is_listed_and_fails(tmp_path: Path) -> None:
    files = {
        "conf.d/a.toml": RESOURCE,
        "templates/a.tmpl": 'ok\n{{if exists "/a"}}{{cgetv "/a"}}{{end}}',
        "conf.d/b.toml": RESOURCE.replace("a.tmpl", "../outside"),
        "outside": "",
        "conf.d/c.toml": RESOURCE.replace("a.tmpl", "missing"),
        "conf.d/d.toml": "[template",
    }
    result = convert("confd", folder_with(tmp_path / "old", files), tmp_path / "new")
    assert (result.exit_code, result.stdout.splitlines()[-1]) == (
        3,
        "Resources converted: 1. Places to finish by hand: 4.",
    )
    for part in (
        "a.tmpl:2: the agent does not decrypt",
        "below the directory",
        "missing: cannot be read",
        "not TOML",
    ):
        assert part in result.stderr
    (resource,) = load(str(tmp_path / "new/agent.toml")).resources
    (mistake,) = Renderer(str(tmp_path / "new/templates")).mistakes(resource, {})
    assert re.match(r'a.j2:2: this place needs a translation by hand: .*\(line 2: cgetv "/a"\)', mistake)


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("{{mine 1}}", "the function mine has no equivalent"),
        ("{{$x}}", "the variable $x is not declared"),
        ("{{$x = 1}}", "the variable $x is not declared"),
        ("{{print ($x := 1)}}", "within parentheses"),
        ("{{$x := 1}}{{range $x = seq 1 2}}{{end}}", "a loop cannot assign"),
        ("{{break}}", "not in the body of a range"),
        ('{{template "none"}}', "does not define the template 'none'"),
        ('{{(get "/a").Nothing}}', "has no Nothing"),
        ("{{not 1 2}}", "does not take 2 arguments"),
        ("{{1 2}}", "only a function takes arguments"),
        ("{{if 1}}\n", "this if has no end"),
        ("{{end}}", "end has no if"),
        ('{{"a}}', "unexpected '\"'"),
        ("{{09}}", "09 is not a valid number"),
        ("{{" + "(" * 200 + "}}", "nested too deeply"),
        ("{{if 1}}" * 200, "nested too deeply"),
    ],
)
def test_each_mark_has_a_line_and_a_reason(source: str, reason: str) -> None:
    translation = translate(f"a\n\n{source}", CONFD)
    ((line, said),) = translation.problems
    assert line == 3 and reason in said
    with pytest.raises(RenderError, match="needs a translation by hand"):
        output_of(translation.text, {})


@pytest.mark.parametrize("call", ['secret "a"', 'key "a@dc2"', 'service "web" "any"', 'file "/a"', "nodes"])
def test_what_only_consul_has_is_marked(call: str) -> None:
    assert len(translate(f"{{{{with {call}}}}}{{{{.Data.a}}}}{{{{end}}}}", CONSUL_TEMPLATE).problems) == 1


def test_no_file_is_replaced_unasked(tmp_path: Path) -> None:
    old = folder_with(tmp_path / "old", {"conf.d/a.toml": RESOURCE, "templates/a.tmpl": "a"})
    new = folder_with(tmp_path / "new", {"templates/a.j2": "mine"})
    with pytest.raises(FilesError, match=r"a\.j2: exists already; nothing was written"):
        convert("confd", old, new)
    assert os.listdir(new) == ["templates"]
    with pytest.raises(FilesError, match="a directory of its own"):
        convert("confd", old, old, "--force")
    assert convert("confd", old, new, "--force").exit_code == 0
    assert (new / "templates/a.j2").read_text() == "a"
    for program in ("confd", "consul-template"):
        with pytest.raises(ConfigError, match="expected"):
            convert(program, old / "templates", new)


@pytest.mark.parametrize("name", ["config.hcl", "config.json"])
def test_the_settings_of_consul_template(tmp_path: Path, name: str) -> None:
    text = HCL if name.endswith("hcl") else json.dumps(hcl.parse(HCL))
    old = folder_with(tmp_path / "old", {name: text, "b.ctmpl": '{{key (env "K")}}{{timestamp}}'})
    result = convert("consul-template", old / name, tmp_path / "new")
    assert result.exit_code == 0
    assert "consul is left out" in result.stderr and "backup for /out/a.conf is left out" in result.stderr
    assert tomllib.loads((tmp_path / "new/conf.d/a.conf.toml").read_text()) == {
        "resource": {"keys": ["/app/name", "/zones"], "wait": {"min": "1s", "max": "3s"}},
        "template": [
            {
                "src": "a.conf.j2",
                "dest": "/out/a.conf",
                "owner": "root",
                "mode": "0640",
                "make_directories": True,
            }
        ],
        "reload": {"cmd": ["sh", "-c", 'echo "${HOME}"'], "timeout": "5s"},
    }
    second, _ = load(str(tmp_path / "new/agent.toml")).resources
    assert (second.name, second.keys, second.interval_s, second.wait.max_s) == ("a.conf-2", ("",), 600, 10)
    keys = {"/app/name": "shop", "/zones/eu/hosts/h1": ""}
    assert (
        output_of((tmp_path / "new/templates/a.conf.j2").read_text().replace('getenv("ZONE")', '"eu"'), keys)
        == "shop {{ x }} h1\n"
    )


def mutations(texts: list[str], count: int) -> Iterator[str]:
    """Texts in which a few words or signs are replaced by others."""
    chance = random.Random(count)
    split = [re.findall(r'\{\{-? ?|\}\}|"[^"\n]*"|[$.]?\w+|.', text, re.DOTALL) for text in texts]
    for _ in range(count):
        parts = list(chance.choice(split))
        for _ in range(chance.randint(1, 3)):
            at = chance.randrange(len(parts))
            parts[at : at + chance.randrange(3)] = [chance.choice(chance.choice(split))]
        yield "".join(parts)


def test_any_text_becomes_valid_jinja2() -> None:
    environment = jinja2.Environment(extensions=["jinja2.ext.loopcontrols"])
    for program, rules, share in (("confd", CONFD, 2), ("consul-template", CONSUL_TEMPLATE, 6)):
        translated = 0
        for source in mutations(list(cases(program).templates.values()), MUTATIONS // share):
            translation = translate(source, rules)
            environment.parse(translation.text)
            translated += not translation.problems
        assert translated > MUTATIONS // share // 20


def test_any_text_is_hcl_or_a_syntax_error() -> None:
    refused = 0
    for source in (*mutations([HCL], MUTATIONS // 2), "a = " + "[" * 5000, "a " * 5000):
        try:
            assert isinstance(hcl.parse(source), dict)
        except SourceError as error:
            refused += error.line > 0
    assert 0 < refused < MUTATIONS // 2
