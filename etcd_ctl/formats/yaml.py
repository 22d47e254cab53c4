"""`-w yaml`: the response as YAML, with keys and values as text where they are text."""

from __future__ import annotations

from typing import Any

from etcd_ctl.formats import Response


def text(response: Response, hexadecimal: bool) -> str:
    """The document. Numbers of zero and empty fields are left out, IDs of members stay numbers."""
    from etcd_common.textfiles.yaml_text import dump_yaml  # slow to import

    message = response.message
    found = [_plain(row) for row in message["rows"]] if "rows" in message else _plain(message)
    return dump_yaml(found)


def _plain(value: Any) -> Any:
    match value:
        case bytes():
            return as_scalar(value)
        case dict():
            return {name: _plain(each) for name, each in value.items() if each or each is False}
        case tuple():  # an endpoint and its response
            endpoint, message = value
            return {"endpoint": endpoint, **_plain(message)}
        case list():
            return [_plain(each) for each in value]
    return value


def as_scalar(value: bytes) -> str | bytes:
    """Text if the bytes are UTF-8; otherwise bytes, which YAML writes in base64 with the tag !!binary."""
    try:
        return value.decode("utf-8")
    except UnicodeDecodeError:
        return value
