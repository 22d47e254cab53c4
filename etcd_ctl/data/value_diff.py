"""Two values of a key as a unified diff, without secrets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from etcd_client._tools.secrets import Secrets
from etcd_common.display import printable
from etcd_common.display.streams import echo, styled
from etcd_common.password_files import count_removed_users, describe_removed_users
from etcd_common.textfiles.differences import unified_diff


def difference(
    key: bytes,
    values: tuple[bytes | None, bytes | None],
    labels: tuple[str, str],
    secrets: Secrets,
    title: bytes = b"",
) -> Iterator[str]:
    """The lines of a diff of two values, without secrets.

    values: before and after; None: there is no such key. labels: what each is. title: the name shown.
    """
    if values[0] == values[1]:
        return
    name = printable(title or key)
    names = [
        "/dev/null" if value is None else f"{name} ({label})"
        for value, label in zip(values, labels, strict=True)
    ]
    old, new = (
        [] if value is None else list(map(printable, secrets.masked(key, value).split(b"\n")))
        for value in values
    )
    yield from unified_diff(old, new, names[0], names[1], lineterm="")
    yield from hidden_changes(name, key, values, secrets)


def hidden_changes(
    name: str, key: bytes, values: tuple[bytes | None, bytes | None], secrets: Secrets
) -> Iterator[str]:
    """Yield comment lines for a diff which say that a secret has changed, since masking hides that change.

    ``values`` has the old and the new value of ``key``, and ``name`` is what the lines call it. If the value
    is a password file that loses users, a further line says how many.
    """
    old, new = values
    if old is None or new is None or secrets.parts(key, old) == secrets.parts(key, new):
        return
    yield f"# {name}: a secret has changed; --show-secrets shows it"
    removed, total = count_removed_users(old, new)
    if removed:
        count = describe_removed_users(removed, total)
        yield f"# {name}: the change removes {count}, who can then no longer log in"


def echo_diff(lines: Iterable[str]) -> None:
    for line in lines:
        echo(styled(line, fg={"+": "green", "-": "red", "@": "cyan"}.get(line[:1])))
