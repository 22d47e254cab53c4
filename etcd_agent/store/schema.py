"""JSON Schemas for the values of a prefix, checked before anything is rendered.

The value of the key ``/_schemas/app/ports`` (below the agent's ``schema.prefix``) is a JSON Schema for the
values of ``/app/ports`` and of every key below it; the longest matching prefix applies. A value is checked as
JSON if it is valid JSON, otherwise as a string. Valid JSON may also match as a string, so ``{"type":
"string"}`` accepts ``8080`` too. Messages name key and schema, never the value.

Whoever writes a schema sees whether a value matches it. So the schema of a sealed value may ask only for type
and length. Any other is refused, and not skipped, or a writer could avoid a schema by sealing the value.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from etcd_agent.errors import Message, SchemaError, SealedValueError
from etcd_agent.model.results import Entry, Snapshot
from etcd_common import literals

if TYPE_CHECKING:
    import jsonschema
    from jsonschema.protocols import Validator

_FIT_FOR_SECRETS = frozenset(
    ("type", "minLength", "maxLength", "$schema", "$id", "$comment", "title", "description", "examples")
)


def schemas_of(prefix: str, entries: Mapping[str, Entry]) -> dict[str, Entry]:
    """The schemas among the keys below ``prefix``, by the prefix that they describe ("" is everything)."""
    return {key[len(prefix) :]: entry for key, entry in entries.items() if key.startswith(f"{prefix}/")}


def check(snapshot: Snapshot) -> None:
    """Raises SchemaError for the first key (sorted) whose value does not match its schema.

    Raises SealedValueError for a schema that could tell an opened value.
    """
    if not snapshot.schemas:
        return
    for key, entry in sorted(snapshot.entries.items()):
        prefix = _nearest(key, snapshot.schemas)
        if prefix is not None:
            if key in snapshot.opened:
                _refuse_questions(key, prefix, snapshot.schemas[prefix].value)
            _check_value(key, entry.value, prefix, snapshot.schemas[prefix].value)


def _nearest(key: str, schemas: Mapping[str, Entry]) -> str | None:
    while key:
        if key in schemas:
            return key
        key = key.rpartition("/")[0]
    return None


def _refuse_questions(key: str, prefix: str, schema: bytes) -> None:
    """Raise SealedValueError if the schema asks for more than type and length. It does not read the value."""
    document = _validator(prefix, schema).schema
    if not isinstance(document, Mapping):
        return
    types = document.get("type", [])  # In draft 3, a type may be a schema.
    has_inner = isinstance(types, list) and not all(isinstance(each, str) for each in types)
    if has_inner or document.keys() - _FIT_FOR_SECRETS:
        raise SealedValueError(
            f"{key} is sealed, and the schema of {prefix} could spell out the secret: "
            "give the key a schema with only type, minLength and maxLength"
        )


def _check_value(key: str, value: bytes, prefix: str, schema: bytes) -> None:
    import jsonschema  # imported on first use: it is slow to load
    from referencing.exceptions import Unresolvable

    validator = _validator(prefix, schema)
    try:
        text = literals.restored(value.decode("utf-8"))
    except UnicodeDecodeError as error:
        raise SchemaError(f"the value of {key} is not UTF-8 (byte {error.start})") from error
    try:
        document = json.loads(text)
    except ValueError:
        document = text
    try:
        if validator.is_valid(text):
            return
        problem = jsonschema.exceptions.best_match(validator.iter_errors(document))
    except Unresolvable as error:
        raise SchemaError(f"the schema of {prefix} refers to {error.ref!r}, which is not in it") from error
    if problem is not None:
        mismatch = f"the value of {key} does not match the schema of {prefix}"
        raise SchemaError(Message(f"{mismatch}: {_reason(problem)}", mismatch))


def _reason(problem: jsonschema.ValidationError) -> str:
    """The expected value and where. The library's own message quotes the value."""
    where = problem.json_path.removeprefix("$").lstrip(".")
    wanted = json.dumps(problem.validator_value)
    shown = wanted if len(wanted) <= 60 else f"{wanted[:57]}..."
    return f"{where + ': ' if where else ''}expected {problem.validator} {shown}"


@lru_cache(maxsize=256)
def _validator(prefix: str, schema: bytes) -> Validator:
    import jsonschema
    from referencing import Registry

    try:
        document: Any = json.loads(schema)
        kind = jsonschema.validators.validator_for(document, default=jsonschema.Draft202012Validator)
        kind.check_schema(document)
    except ValueError as error:
        raise SchemaError(f"the schema of {prefix} is not JSON: {error}") from error
    except jsonschema.SchemaError as error:
        raise SchemaError(f"the schema of {prefix} is no JSON Schema: {error.message}") from error
    # With an explicit registry, the library fetches no remote schema.
    return kind(document, registry=Registry())
