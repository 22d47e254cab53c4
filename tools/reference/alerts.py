"""The alerts of packaging/monitoring/rules, with their annotations and conditions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import yaml

from tools.reference.descriptions import ROOT
from tools.reference.markup import fenced, joined, plain


def sections() -> str:
    """Return a section for each group of rules, and below it one for each alert."""
    blocks = []
    for path in sorted(ROOT.glob("packaging/monitoring/rules/*.yml"), reverse=True):
        for group in yaml.safe_load(path.read_text())["groups"]:
            blocks += [f"## The group {group['name']}", *map(_alert, group["rules"])]
    return joined(*blocks)


def _alert(rule: Mapping[str, Any]) -> str:
    summary = re.sub(
        r"\{\{ \$labels\.(\w+) \}\}", lambda label: label[1].upper(), rule["annotations"]["summary"]
    )
    when = f"after {rule['for']}" if "for" in rule else "at once"
    return joined(
        f"### {rule['alert']}",
        f"{plain(summary)} {plain(rule['annotations']['description'])}",
        f"It has the severity `{rule['labels']['severity']}`, and fires {when}:",
        fenced(rule["expr"]),
    )
