"""The modules of the Rust crate `wire/` form no cycle."""

from __future__ import annotations

import re
from graphlib import TopologicalSorter
from pathlib import Path

SOURCE = Path(__file__).resolve().parent.parent / "wire" / "src"
USE = re.compile(r"^\s*(?:pub )?use (crate|super)::(.*?);", re.MULTILINE | re.DOTALL)


def imports(path: Path, modules: set[str]) -> set[str]:
    """The modules that `path` names in its `use` declarations, in the form "hub/event"."""
    found = set()
    code = path.read_text().partition("#[cfg(test)]\nmod tests")[0]
    for root, rest in USE.findall(code):
        folder = "" if root == "crate" else f"{path.parent.relative_to(SOURCE)}/"
        first, _, group = rest.partition("{")
        prefix = folder + first.replace("::", "/")
        names = [name.strip().replace("::", "/") for name in group.rstrip("} \n").split(",")]
        for name in names:
            parts = (prefix + name).split(" as ")[0].split("/")
            found |= {"/".join(parts[:end]) for end in range(1, len(parts) + 1)} & modules
    return found


def test_modules_form_no_cycle() -> None:
    paths = {str(path.relative_to(SOURCE).with_suffix("")): path for path in SOURCE.rglob("*.rs")}
    graph = {name: imports(path, set(paths)) - {name} for name, path in paths.items()}
    assert "hub/shared" in graph["http/http2"]
    TopologicalSorter(graph).prepare()  # Raises CycleError, which names the modules.
