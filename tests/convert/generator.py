"""Go templates from a seed. A change here needs a new record: see `originals.py`."""

from __future__ import annotations

import random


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
