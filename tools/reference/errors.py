"""The errors of the API, by how a client should react. The docstring of each says what to do."""

from __future__ import annotations

from etcd_server.api.errors import EtcdError, every_error
from tools.reference.descriptions import Mismatch
from tools.reference.markup import code, joined, plain, table


def tables() -> str:
    """Return a section for each branch of the tree of errors."""
    blocks = []
    for branch in EtcdError.__subclasses__():
        rows = (_row(each) for each in every_error() if issubclass(each, branch))
        head = ("text", "what to do", "name, gRPC code, HTTP status")
        blocks += [f"## {branch.__name__}", plain(branch.__doc__ or ""), table(head, rows)]
    return joined(*blocks)


def _row(error: type[EtcdError]) -> tuple[str, str, str]:
    if not error.__doc__:
        raise Mismatch(f"{error.__module__}.{error.__name__}: expected a docstring that says what to do")
    return code(error.text), plain(error.__doc__), f"{error.__name__}, {error.code.name}, {error.http_status}"
