"""Recognises the settings of a connection, by what a client needs and an instance does not announce. Pure.

A field that an instance may have too, such as `zone`, `role`, `ssl` or `timeout`, proves nothing: leaving an
instance out can take its site down.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_PRODUCT = "postgres(?:ql)?|pgsql|mysql|mariadb|mssql|sqlserver|oracle|mongo(?:db)?|redis|amqp|smtp"
_OWNER = f"(?:{_PRODUCT}|pg|db|database|jdbc|auth|admin|sasl)?"
_LOGIN = "user(?:name)?|usr|login|pass|pwd?|credentials?|secret|token|(?:api|access|secret)(?:key|token)"
_DATABASE = "(?:db|database)(?:name|index)?|keyspace|searchpath|authsource|dsn|connectionstring"
_DRIVER_OPTION = "sslmode|sslrootcert|dialect|driverclassname|(?:min|max|maximum)?poolsize"
_NAME = re.compile(f"{_OWNER}(?:{_LOGIN}|{_DATABASE}|{_DRIVER_OPTION})|.*(?:password|passwd)(?:file|env)?")
_URL = re.compile(rf"jdbc:|(?:{_PRODUCT})[\w+]*://|\w+://[^/]*@")
_TELLING_VALUES = {
    **dict.fromkeys(("driver", "engine", "adapter"), re.compile(f".*(?:{_PRODUCT})")),
    "schema": re.compile(r"(?!https?$|grpcs?$|tcp$|v?\d)\w"),  # Instances have it for "scheme".
    "index": re.compile("[a-z]"),  # of a search engine; that of an instance is a number
    "from": re.compile(".+@"),  # the sender of mail
}
_SECTIONS = ("auth", "authentication", "basicauth", "connection", "options", "params")


def telling_field(fields: Mapping[str, Any]) -> str:
    """Return the first field with a login, a database or an option of its driver; "" if there is none."""
    for name, value in fields.items():
        is_section = _normalised(name) in _SECTIONS and isinstance(value, dict)
        entries = value.items() if is_section else [(name, value)]
        if any(_is_telling(_normalised(inner), each) for inner, each in entries):
            return name
    return ""


def _is_telling(name: str, value: object) -> bool:
    if _NAME.fullmatch(name):
        return True
    pattern = _TELLING_VALUES.get(name, _URL)
    values = value if isinstance(value, list) else [value]
    return any(isinstance(each, str) and pattern.match(each.lower()) for each in values)


def _normalised(name: str) -> str:
    """Return the same text for `db_name`, `dbName` and `DB-NAME`."""
    return re.sub(r"[-_. ]", "", name.lower())
