"""The warnings that the server can write to its log, found in its source."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from tools.reference.descriptions import ROOT, calls_in, expect_same, load
from tools.reference.markup import codes, table

_FOLDER = "etcd_server/runtime"


def warnings() -> str:
    """Return the table of the warnings.

    Each warning with a constant text needs a description. A warning that is put together must have its
    pieces in the source; "..." stands between them.
    """
    described = load(_FOLDER)["warning"]
    texts = [text for each in described for text in each["texts"]]
    constant = set(_constant_warnings())
    # Strings that continue on the next line are joined.
    source = re.sub(r'"\s+f?"', "", "".join(path.read_text() for path in ROOT.glob("etcd_server/**/*.py")))
    composed = [text for text in texts if all(piece.strip() in source for piece in text.split("..."))]
    expect_same(_FOLDER, [*constant, *composed], texts)
    rows = ((codes(each["texts"]), each["meaning"], each["action"]) for each in described)
    return table(("line", "what it means", "what to do"), rows)


def _constant_warnings() -> Iterator[str]:
    for call in calls_in("etcd_server"):
        match call.func, call.args:
            case ast.Attribute(value=ast.Name(id="log"), attr="warning"), [ast.Constant(value=str(text)), *_]:
                yield text
            case ast.Name(id="Notice"), [ast.Constant(value="warn"), ast.Constant(value=str(text)), *_]:
                yield text
