"""Writes the keys of a resource by the mapping of ``apply --nested`` and ``export --nested``. Pure.

Importing this module imports PyYAML, which is slow.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from etcd_agent import RenderError, View, refuse_change, warn
from etcd_common.display import printable
from etcd_common.documents import comparison, merging, nested, nested_formats
from etcd_common.documents.placeholders import Quoted
from etcd_common.textfiles import TextError

_NAMED = 10


def text(view: View, top: str, form: str, *, quotes: str, layer_lists: str, layer_names: str) -> str:
    """Return the file in the format ``form``. The last arguments are settings. Raises RenderError."""
    keys = _keys(view, top, form, layer_lists, layer_names)
    if form != "properties" and (folders := nested.lists_with_gaps(keys)):
        warn(f"{printable(folders[0])} is written as a map, because its numbers have a gap")
    try:
        return nested_formats.write(form, keys, quotes or None, allows_dots=True)
    except nested.ForeignQuotesError as error:
        raise RenderError(
            f'{error.key} has quotes that {form} does not need; set plugins.files.quotes = "drop" if the '
            'import has kept them for another format, or "keep" if they are a part of the text'
        ) from None
    except TextError as error:
        raise _refusal(view, top, error) from None


def leaves(view: View, top: str, layer_lists: str, layer_names: str) -> list[tuple[tuple[str, ...], str]]:
    """Return the path and the value of each key, for a format without levels. Raises RenderError."""
    try:
        entries = nested.paths_of(_keys(view, top, "properties", layer_lists, layer_names))
        return [(entry.path, entry.value) for entry in entries]
    except TextError as error:
        raise _refusal(view, top, error) from None


def refuse_differences(view: View, top: str, form: str, written: Mapping[str, Any]) -> None:
    """Refuse the change if the mapping "json" gives other data (``written``) than the mapping "nested" would.

    The mappings are two ways to turn keys into a document. If only the quotes differ, this just warns.
    """
    keys, start = _keys(view, top, form, "replace", "exact"), top.rstrip("/")
    try:
        imported = comparison.data_of(form, nested_formats.write(form, keys, "keep"))
    except ValueError:  # no valid file gives these keys
        return
    paths = list(comparison.differences(written, imported, start))
    report = refuse_change if paths else warn  # Other quotes alone give the same data.
    if form != "json":  # which has only one kind of quotes
        quoted = (entry.path for entry in nested.paths_of(keys) if isinstance(entry.value, Quoted))
        paths += (f"{start}/{nested.shown(path)}" for path in quoted)
    if paths:
        more = f" and {len(paths) - _NAMED} more" if len(paths) > _NAMED else ""
        report(
            f"the {form} file differs from `export --nested` in {', '.join(paths[:_NAMED])}{more}; set "
            'plugins.files.mapping = "nested" if the keys come from a file, or "json" if they have JSON'
        )


def _keys(view: View, top: str, form: str, layer_lists: str, layer_names: str) -> dict[bytes, bytes]:
    """Return the keys below ``top`` of all layers, sorted."""

    def keeps_list(name: bytes) -> bool:
        if not layer_lists:
            refuse_change(
                f"a layer has only some fields of the first item of {printable(name)}; set "
                'plugins.files.layer_lists to "merge" if the rest of that list stays, or to "replace"'
            )
        return not layer_lists

    def without_lists(lower: merging.Keys, upper: merging.Keys) -> merging.Keys:
        if layer_lists == "merge":
            return lower
        return merging.without_replaced_lists(lower, upper, lambda name: not layer_lists)

    start = top.rstrip("/") + "/"
    keys: dict[bytes, bytes] = {}
    for layer in view.layers():
        own = {
            key.removeprefix(start).encode(errors="surrogateescape"): value
            for key, value in layer.stored_values(start).items()
        }
        respelled = merging.respelled(keys, own, without_lists) if keys else set()
        for name in map(printable, merging.texts_for_folders(keys, own)):
            warn(f"a layer replaces {name} with a text; for a list or a map, put {name}/0 or {name}/NAME")
        if layer_lists != "merge":
            kept = merging.without_replaced_lists(keys, own, keeps_list)
            keys = _with_numbered_names(kept, keys, own) if form == "properties" and not layer_lists else kept
        keys = merging.merged(keys, own, form)
        if layer_names == "relaxed":
            keys = {key: value for key, value in keys.items() if key not in respelled}
        elif not layer_names and (doubled := sorted(respelled & keys.keys())):
            refuse_change(
                f"a later layer spells {', '.join(map(printable, doubled[:_NAMED]))} in another way; set "
                'plugins.files.layer_names to "relaxed" to keep only the later value (for Spring and .NET), '
                'or to "exact" if they are different settings'
            )
    return dict(sorted(keys.items()))


def _with_numbered_names(kept: merging.Keys, lower: merging.Keys, upper: merging.Keys) -> dict[bytes, bytes]:
    """Add the keys of ``lower`` that may be no items of a list. An ordinary change with any is refused."""
    numbered = merging.numbered_names(lower, upper) if lower else {}
    if names := sorted(numbered.keys() - kept.keys()):
        refuse_change(
            f"the file would keep {', '.join(map(printable, names[:_NAMED]))} of an earlier layer; set "
            'plugins.files.layer_lists to "replace" if the numbers mean a list, or else to "merge"'
        )
    return {**kept, **numbered}


def _refusal(view: View, top: str, error: TextError) -> RenderError:
    return RenderError(
        f"below {' or '.join(f'{prefix}{top}/' for prefix in view.resource.prefixes)}: {error}"
    )
