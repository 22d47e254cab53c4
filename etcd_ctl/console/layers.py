"""The table of layers: a row for each key, and a column for each environment, as agents would read them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from urllib.parse import unquote

from etcd_client._tools.secret_places import MASK
from etcd_client._tools.secrets import Secrets, read_secrets
from etcd_client.admin.permissions import Span
from etcd_client.internal_keys import left_out
from etcd_client.layers import PLACEHOLDER, expanded, spellings
from etcd_client.ops import prefix_of
from etcd_client.types import KeyValue, to_bytes
from etcd_ctl.console.asking import Declined, Document, Question, bytes_of
from etcd_ctl.console.masks import is_file_of_keys
from etcd_ctl.data.environments import SharedSecrets
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.wording import Wording

_MOST_COLUMNS, _MOST_KEYS, _SHOWN_BYTES = 20, 20_000, 201
_HOST = "%H"

Labels = Mapping[str, str]
"""The value of each placeholder, such as "%{env}"."""


def _placeholders(layer: str) -> list[str]:
    return [found[0] for found in PLACEHOLDER.finditer(layer) if found[0] != "%%"]


def _host_and_labels(labels: Labels) -> tuple[str, Labels]:
    return labels.get(_HOST, ""), {name[2:-1]: value for name, value in labels.items() if name != _HOST}


def _prefixes(layer: str, labels: Labels) -> list[bytes]:
    """Fill in the placeholders of a key prefix pattern, such as "/app/%{env}", and return the
    resulting prefixes.

    `layer` is the pattern, and `labels` maps each placeholder to its value. If percent-encoding changes a
    value, there are two prefixes: the encoded one, and then the plain one, whose keys take precedence. The
    list is empty if a placeholder has no value.
    """
    if not all(map(labels.get, _placeholders(layer))):
        return []
    return [to_bytes(f"{each}/") for each in spellings(layer, *_host_and_labels(labels))]


def answer_layers(question: Question) -> Document:
    """Return a table with the effective value of each key in each environment, such as staging
    and production.

    The request's `layers` are key prefixes that may contain placeholders, such as "/app/%{env}". Keys of a
    later prefix override those of an earlier one. The table has a column for each value of the first
    placeholder. Those values are the request's `names`, or else all for which the store has keys.
    """
    layers, names = ([key_text(bytes_of(each)) for each in question[field]] for field in ("layers", "names"))
    labels = {
        key_text(bytes_of(name)): key_text(bytes_of(value)) for name, value in question["labels"].items()
    }
    placeholders = list(dict.fromkeys(each for layer in layers for each in _placeholders(layer)))
    if wrong := [each for each in placeholders if each != _HOST and len(each) < len("%{x}")]:
        raise Declined(Wording.UNKNOWN_PLACEHOLDER(found=wrong[0]))
    first = placeholders[0] if placeholders else ""
    if first and not names:
        found = (islice(_environments(question, layer, first, labels), _MOST_COLUMNS + 1) for layer in layers)
        names = sorted({name for some in found for name in some} - {""})
    spelled = {
        name: [each for layer in layers if (each := _prefixes(layer, {**labels, first: name}))]
        for name in (names[:_MOST_COLUMNS] if first else [""])
    }
    return _table(question, spelled) | {
        "placeholders": list(map(to_bytes, placeholders)),
        "unset": [to_bytes(layer) for layer in layers if not _prefixes(layer, {**labels, first: "any"})],
        "hasMore": len(names) > _MOST_COLUMNS,
    }


def _environments(question: Question, layer: str, placeholder: str, labels: Labels) -> Iterator[str]:
    """Yield the values of `placeholder` for which the store has keys below the prefix pattern `layer`.

    For "/app/%{env}" they may be "staging" and "production". `labels` has the values of the other
    placeholders. Only one key is read for each value.
    """
    found = next((each for each in PLACEHOLDER.finditer(layer) if each[0] == placeholder), None)
    if found is None:
        return
    around = layer[: found.start()], layer[found.end() :].partition("/")[0]
    if not all(map(labels.get, _placeholders("".join(around)))):
        return
    start, end = (to_bytes(expanded(each, *_host_and_labels(labels), as_written=True)) for each in around)
    folder_name = re.compile(b"%b([^/]*)%b/" % (re.escape(start), re.escape(end)))
    for span in question.readable(start):
        key = span.key
        while key in span and (
            kvs := question.client.range(key, span.range_end, limit=1, keys_only=True).kvs
        ):
            key, slash = kvs[0].key, kvs[0].key.find(b"/", len(start))
            if (name := folder_name.match(key)) and not key.startswith(tuple(left_out(start))):
                written, plain = key_text(name[1]), unquote(key_text(name[1]))
                yield plain if expanded(_HOST, plain or "?", {}) == written else written
            key = key + b"\0" if slash < 0 else key[:slash] + b"0"


def _table(question: Question, spelled: Mapping[str, Sequence[Sequence[bytes]]]) -> Document:
    """Read the keys at one revision, and return the table of their effective values in each environment.

    `spelled` maps each environment to its layers: key prefixes, of which a later one overrides an earlier
    one. Each layer is a list of the alternative spellings of its prefix. If the user may read no spelling of
    some layer, the environment is listed under `denied` and gets no column.
    """
    known = list(dict.fromkeys(each for layers in spelled.values() for layer in layers for each in layer))
    readable = [each for each in known if question.readable(each) == [Span(*prefix_of(each))]]
    denied = {
        name: [layer[-1] for layer in layers if set(layer).isdisjoint(readable)]
        for name, layers in spelled.items()
    }
    # Without one of its layers, a column would show values that no host has.
    columns = {name: layers for name, layers in spelled.items() if not denied[name]}
    revision = question.client.range(readable[0], count_only=True).revision if readable else 0
    kvs: dict[bytes, list[KeyValue]] = {}
    for prefix in readable:
        kvs[prefix] = list(islice(question.read(prefix, revision), _MOST_KEYS + 1))
        if sum(map(len, kvs.values())) > _MOST_KEYS:
            raise Declined(Wording.TOO_MANY_KEYS(count=_MOST_KEYS))
    prefixes = [[each for layer in layers for each in layer if each in kvs] for layers in columns.values()]
    empty = (layer[-1] for layers in columns.values() for layer in layers if not any(map(kvs.get, layer)))
    secrets = SharedSecrets(read_secrets(question.client).with_undeclared(), known)
    return {
        "columns": list(map(to_bytes, columns)),
        "denied": [{"name": to_bytes(name), "layers": layers} for name, layers in denied.items() if layers],
        "empty": list(dict.fromkeys(empty)),
        "revision": revision,
        "rows": list(_rows(prefixes, kvs, secrets)),
    }


def _rows(
    columns: Sequence[Sequence[bytes]], kvs: Mapping[bytes, Sequence[KeyValue]], secrets: Secrets
) -> Iterator[Document]:
    """Yield a table row for each key, with its effective value in each column and the prefix that
    supplies it.

    `columns` has the key prefixes of each column, of which a later one overrides an earlier one. `kvs` has
    the stored keys of each prefix. A value that contains `secrets` also comes in a masked form.
    """
    resolved = [
        {kv.key.removeprefix(layer): (layer, kv.value) for layer in column for kv in kvs[layer]}
        for column in columns
    ]

    def cell(name: bytes, layer: bytes, value: bytes) -> Document:
        masked = MASK if is_file_of_keys(name, value) else secrets.masked(name, value)
        return {
            "layer": layer,
            "value": value[:_SHOWN_BYTES],
            "masked": None if masked == value else masked[:_SHOWN_BYTES],
            "isInherited": all(layer in column for column in columns),
        }

    for name in sorted({name for each in resolved for name in each}):
        sources = [each.get(name) for each in resolved]
        cells = {source: cell(name, *source) for source in set(sources) if source}
        yield {
            "name": name,
            "sources": [source and cells[source] for source in sources],
            "differs": len({source and source[1] for source in sources}) > 1,
        }
