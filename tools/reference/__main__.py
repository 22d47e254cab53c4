"""Rewrites the pages of docs/reference that are not current, and prints their paths."""

from tools.reference.descriptions import ROOT, Mismatch
from tools.reference.pages import outdated

try:
    pages = outdated()
except Mismatch as error:
    raise SystemExit(f"reference: {error}") from None
for path, text in pages.items():
    (ROOT / path).parent.mkdir(exist_ok=True)
    (ROOT / path).write_text(text)
    print(f"reference: wrote {path}")
