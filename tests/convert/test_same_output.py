"""A converted configuration renders the same bytes as confd and consul-template do."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from etcd_agent.convert.calls import CONFD
from etcd_agent.convert.translator import translate
from tests.convert import originals
from tests.convert.support import convert, output_of, rendered

GENERATED = int(os.environ.get("GO_TEMPLATES", "150"))


@pytest.mark.parametrize("program", originals.RENDERERS)
def test_the_translation_renders_what_was_recorded(program: str, tmp_path: Path) -> None:
    given = originals.cases(program)
    if program == "confd":
        assert len(given.templates) >= 60
        originals.write_confd(tmp_path / "old", given.templates)
    else:
        originals.write_consul_template(tmp_path / "old", given.templates)
    result = convert(program, tmp_path / "old", tmp_path / "new")
    assert result.exit_code == 0, result.output
    assert rendered(tmp_path / "new", given) == originals.recorded(program)


class Generator:
    """Random valid templates, in which white space, scopes and jumps meet in every way."""

    TEXTS = ("\n", "\n", "\n", "\n  ", "  ", "a", "\nb", "c\n", " { ", "% ", "#", "}", "\r\n", "\t")

    def __init__(self, seed: int) -> None:
        self._chance = random.Random(seed)

    def template(self) -> str:
        macro = (
            self._action('define "m"') + '{{$a := .}}{{$b := ""}}' + self._body(1, None) + self._action("end")
        )
        return '{{$a := "x"}}{{$b := ""}}' + self._body(3, False) + macro + self._chance.choice(self.TEXTS)

    def _action(self, code: str) -> str:
        return self._chance.choice(["{{", "{{- "]) + code + self._chance.choice(["}}", "}}", "}}", " -}}"])

    def _body(self, depth: int, is_in_loop: bool | None) -> str:
        """`is_in_loop` is None in the macro, which must not call itself."""
        pick = self._chance.choice
        nodes = (pick(self.TEXTS) + self._node(depth, is_in_loop) for _ in range(self._chance.randrange(4)))
        return "".join(nodes) + pick(self.TEXTS)

    def _node(self, depth: int, is_in_loop: bool | None) -> str:
        pick = self._chance.choice
        value, variable = pick(["$a", "$b", ".", '""', '"v"', "0", "true", '(or $b "w")']), pick(["$a", "$b"])
        if not depth or self._chance.random() < 0.5:
            codes = [value, f"{variable} := {value}", f"{variable} = {value}", "/* c */"]
            codes += [] if is_in_loop is None else [f'template "m" {value}']
            return self._action(pick([*codes, *["break", "continue"] * bool(is_in_loop)]))
        word = pick(["if", "with", "range"])
        declaration = pick(["", "", f"{variable} := ", *["$a, $b := "] * (word == "range")])
        if word == "range":  # Go lets the else of a range see its variables; the translation marks that
            head = self._action(f"range {declaration}{pick(['seq 0 2', 'seq 1 0'])}")
            otherwise = self._action("else") + pick(self.TEXTS) if declaration == "" else ""
            body = self._body(depth - 1, None if is_in_loop is None else True)
            return head + body + pick(["", otherwise]) + self._action("end")
        heads = [f"{word} {declaration}{value}", *pick([[], ["else"], [f"else {word} $b", "else"]])]
        branches = (self._action(head) + self._body(depth - 1, is_in_loop) for head in heads)
        return "".join(branches) + self._action("end")


def test_confd_renders_what_was_recorded_and_random_templates_like_us(tmp_path: Path) -> None:
    """One test, so that confd is built and started once."""
    given = originals.cases("confd")
    generated = {f"random-{seed}": Generator(seed).template() for seed in range(GENERATED)}
    try:
        outputs = originals.by_confd(tmp_path, given._replace(templates={**given.templates, **generated}))
    except originals.Unavailable as error:
        pytest.skip(str(error))
    for name, source in generated.items():
        translation = translate(source, CONFD)
        assert output_of(translation.text, {}) == outputs.pop(name), (
            f"{name}: {source!r}\n{translation.text!r}"
        )
    assert outputs == originals.recorded("confd")
