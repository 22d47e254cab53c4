"""Tables with frames, as etcdctl draws them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_common.display import printable
from etcd_common.display.columns import padded, widths


def drawn(titles: Sequence[str], rows: Sequence[Sequence[str]], *, align: str = ">") -> str:
    """Titles in the middle of their column, cells at its right as in etcdctl 3.7, or "<" at its left."""
    return "".join(drawn_lines(titles, rows, align=align))


def drawn_lines(titles: Sequence[str], rows: Sequence[Sequence[str]], *, align: str) -> Iterator[str]:
    """The lines of `drawn`, with their line feeds. Titles and cells are escaped."""
    head = [printable(title.upper()) for title in titles]
    body = [[printable(cell) for cell in row] for row in rows]
    sizes = widths([head, *body])

    def rule(left: str, middle: str, right: str) -> str:
        return left + middle.join("─" * (size + 2) for size in sizes) + right + "\n"

    def line(cells: Sequence[str], side: str) -> str:
        return f"│ {' │ '.join(padded(*each, side) for each in zip(cells, sizes, strict=True))} │\n"

    yield rule("┌", "┬", "┐")
    yield line(head, "^")
    if body:
        yield rule("├", "┼", "┤")
    yield from (line(row, align) for row in body)
    yield rule("└", "┴", "┘")
