"""Groups the variables of a file into logins, whatever service each is for. Pure.

The end of a name suggests its field, and names with the same beginning belong together, as ``MAIL_USER`` and
``MAIL_PASSWORD`` do.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from . import urls
from .assignments import Assignment

ABOUT_DATABASE = re.compile(
    r"^db|(?<!influx)(?<!dynamo)(?<!couch)db$|jdbc|database|datasource|sql|^pg|postgres|mongo|hikari"
)
_ENDING = re.compile(
    r"""(?: (?P<password> pass(?:word|wd)? | pwd? | secret ) | (?P<user> user(?:name|id)? | login | uid )
    | (?P<host> host(?:name)? | server(?:name)? ) | (?P<port> port(?:number)? )
    | (?P<url> ur[li] | dsn )
    | (?P<database> (?<=datasource)databasename | database | (?<=.)db | name ) )\Z""",
    re.VERBOSE,
)
_QUALIFIED = re.compile(r"(.+?)[_.-](prod|production|live|main|primary|default|\d)\Z")
_PAIR = re.compile(r"(\w+(?: I[Dd])?)=([^\s;&]+)")
_URL = re.compile(r"(?:jdbc:)?\w[\w+]{1,40}://\S+")
_CREDENTIALS = re.compile(r"(?:^|//)([^\s:/@]*):([^\s@]+)@(?:(?:tcp|unix)\(.*\)/(\w+))?")


@dataclass(slots=True)
class Login:
    """Variables with the field of each, or "", and the ``facts`` that their values give, by field."""

    stem: str = ""
    members: dict[Assignment, str] = field(default_factory=dict)
    facts: dict[str, str] = field(default_factory=dict)

    def add(self, assignment: Assignment, meaning: str) -> None:
        """Add a variable whose name suggests the field ``meaning``."""
        inside = {} if meaning == "password" else facts_in(assignment.value)
        self.members[assignment] = "url" if inside else meaning
        if inside:
            self.facts |= inside
        elif meaning and assignment.value and not assignment.value.startswith(("${", "$(")):
            self.facts.setdefault(meaning, assignment.value)


def grouped(found: Iterable[Assignment]) -> list[Login]:
    """Return a login for each beginning of a name in each document."""
    logins: dict[tuple[int, str, str, int | None], Login] = {}
    for each in found:
        stem, meaning = split_name(each.name)
        stands_alone = not meaning or (meaning != "password" and "password" in facts_in(each.value))
        qualified = _QUALIFIED.match(each.name.lower())
        key = (each.document, stem, qualified[2] if qualified else "", each.offset if stands_alone else None)
        logins.setdefault(key, Login(stem)).add(each, meaning)
    return list(logins.values())


def split_name(name: str) -> tuple[str, str]:
    """Return the beginning of a name, without case and separators, and the field that its end suggests."""
    letters = re.sub(r"[_.-]", "", _QUALIFIED.sub(r"\1", name.lower()))
    if letters == "jdbcurl" and name.isalpha():  # HikariCP has it beside "username"
        return "", "url"
    ending = _ENDING.search(letters)
    if ending is None:
        return letters, ""
    stem = letters[: ending.start()]
    if ending[0] in ("name", "secret") and not ABOUT_DATABASE.search(stem):
        return letters, ""
    # Quarkus has "jdbc.url" beside "username".
    return stem.removesuffix("jdbc") or stem, ending.lastgroup or ""


def facts_in(value: str) -> dict[str, str]:
    """Return the fields of a URL or connection string in the value; none if it has neither."""
    if url := _URL.search(value):
        try:
            fields = urls.read(url[0])[0]
        except ValueError:
            words = url[0].removeprefix("jdbc:").partition(":")[0].split("+")  # Celery has "db+mysql"
            scheme = next((word for word in words if word in urls.ENGINES), words[0])
            fields = {"engine": scheme, **_credentials(url[0].partition("//")[2])}
        if fields["engine"] in urls.ENGINES:
            fields["engine"] = urls.ENGINES[fields["engine"]][0]
        return {name: text for name, text in fields.items() if text and isinstance(text, str)}
    if value.startswith("jdbc:"):
        return {"engine": value.split(":")[1]}
    pairs = {meaning: text for name, text in _PAIR.findall(value) if (meaning := _field_of_pair(name))}
    return pairs if "password" in pairs else _credentials(value)


def _field_of_pair(name: str) -> str:
    return split_name(name.replace(" ", ""))[1]


def _credentials(text: str) -> dict[str, str]:
    found = _CREDENTIALS.search(text)
    parts = zip(("user", "password", "database"), found.groups() if found else (), strict=False)
    return {name: part for name, part in parts if part}
