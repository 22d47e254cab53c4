"""In FIPS mode, Red Hat's Python refuses BLAKE2 with a key or a size, and MD5 for security."""

import ast
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
UNAPPROVED = ("blake2b", "blake2s", "md5", "sha1")


def is_refused(call):
    name = ast.unparse(call.func)
    if name.rpartition(".")[2] not in UNAPPROVED and name != "hashlib.new":
        return False
    return [ast.unparse(keyword) for keyword in call.keywords] != ["usedforsecurity=False"]


def test_only_approved_hashes_are_used_for_security():
    sources = [path for top in (*ROOT.glob("etcd_*/"), ROOT / "plugins") for path in top.rglob("*.py")]
    texts = {path: text for path in sources if "hashlib" in (text := path.read_text())}
    refused = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path, text in texts.items()
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and is_refused(node)
    ]
    assert texts and not refused
