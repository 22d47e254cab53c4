"""Rewrites the pages of docs/reference that are not current, and prints their paths."""

from tools.reference.descriptions import ROOT, Mismatch
from tools.reference.pages import outdated


def main() -> None:
    try:
        pages = outdated()
    except Mismatch as error:
        raise SystemExit(f"reference: {error}") from None
    for path, text in pages.items():
        (ROOT / path).write_text(text)
        print(f"reference: wrote {path}")


if __name__ == "__main__":
    main()
