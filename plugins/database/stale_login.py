"""Finds the variables in which a file would keep its present login beside the agent's lines. Pure.

The evidence is values: those that the agent replaces, and those of the keys. A user or a host alone is none,
because other services share them. Names count only where no value can decide. No message has a value.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import unquote

from etcd_agent import Problem

from . import assignments, file_logins, in_force, shared_file, urls, variables
from .assignments import Assignment
from .entangled import place
from .file_logins import ABOUT_DATABASE, Login
from .model import MYSQL, POSTGRESQL, Database

_REFERENCE = re.compile(r"\$\{([\w.-]+)(?::[-=]?([^{}]*))?\}|\$(\w+)")
_MAIN_DATABASE = re.compile(
    r"(?:%prod)?(?:spring|quarkus)?(?:db|database|datasource|jdbc|hikari|pg|postgres(?:ql)?|mysql|mariadb)+"
)
_SPRING_POOL = re.compile(r"springdatasource(?:hikari|tomcat|dbcp2|druid)(?:datasourceproperties)?")
_NOT_IN_PRODUCTION = ("%dev.", "%test.")  # the profiles of Quarkus
_COMMON_WORDS = ("password", "true", "false", "null", "root", "admin", "test", *urls.ENGINES)
_LONGEST_VALUE = 4096


@dataclass(frozen=True, slots=True)
class _Known:
    """The fields of the logins that are known to be for the resource's database."""

    logins: Sequence[Mapping[str, str]]

    def values(self, field: str) -> set[str]:
        return {_canonical(login[field]) for login in self.logins if login.get(field)}

    def agrees(self, login: Login, field: str) -> bool:
        return _canonical(login.facts.get(field, "")) in self.values(field)

    def differs(self, login: Login, field: str) -> bool:
        return field in login.facts and bool(self.values(field)) and not self.agrees(login, field)

    def is_other_engine(self, login: Login) -> bool:
        engines = self.values("engine") or {POSTGRESQL, MYSQL}
        if "engine" in login.facts:
            return login.facts["engine"] not in engines
        named = {urls.ENGINES[name][0] for name in urls.ENGINES if name.removesuffix("db") in login.stem}
        return bool(named) and named.isdisjoint(engines)

    def has_password(self, assignment: Assignment, field: str) -> bool:
        """Whether the value is or contains a known password. A common word needs a fitting name too."""
        value, passwords = assignment.value, self.values("password")
        if (value if field == "password" else file_logins.facts_in(value).get("password")) in passwords:
            return True
        distinct = passwords - {*_COMMON_WORDS, *self.values("user"), *self.values("database")}
        return any(_contains(text, password) for password in distinct for text in (value, unquote(value)))


def _contains(text: str, password: str) -> bool:
    space = "" if password.isalpha() else r"\s"  # a word of a sentence is no password
    pattern = rf"""(?:^|[=:"'>{space}]|\s-p){re.escape(password)}(?:$|[@;&\s"'<}}])"""
    return len(password) > 3 and bool(re.search(pattern, text))


def problems(
    form: shared_file.Format, dest: str, fields: Mapping[str, str], content: bytes, stored: Sequence[Database]
) -> Iterator[Problem]:
    """Yield each such variable, and then the options with which the agent writes them.

    ``fields`` has the field of each variable that the agent writes; ``stored`` is empty without keys.
    """
    found = list(_resolved(assignments.read(form, content), fields))
    own = Login()
    for each in found:
        if each.name in fields and not each.document:
            own.add(each, fields[each.name])
            if each.value.startswith(("http://", "https://")) and own.members[each] == "url":
                reason = "is the address of another service, and would be replaced; see --variable"
                yield Problem(f"{each.name} {reason}", place(dest, content, each.offset))
    of_keys = _Known([_facts_of(database) for database in stored])
    for each in _in_other_profiles(found, fields, of_keys):
        yield Problem(f"{each.name} {in_force.LATER_DOCUMENT}", place(dest, content, each.offset))

    replaced = {each.offset for each in own.members}
    others = [
        each
        for each in found
        if each.name not in fields and each.offset not in replaced
        if not each.name.startswith(_NOT_IN_PRODUCTION)
    ]
    derived = {each for each in others if _refers_to(each.value, fields)}
    logins = file_logins.grouped(each for each in others if each not in derived)
    if _may_be_of_other_service(own, logins):
        own = Login()
    stale = dict(_stale(own, logins, of_keys))
    for each in derived:  # it follows the agent's lines, but may have a password of its own
        literal = replace(each, value=_REFERENCE.sub("", each.value))
        if _Known([*of_keys.logins, own.facts]).has_password(literal, ""):
            stale[each] = ""
    yield from _report(dest, content, own, stale)


def _report(dest: str, content: bytes, own: Login, stale: dict[Assignment, str]) -> Iterator[Problem]:
    for each in sorted(stale, key=lambda each: each.offset):
        name = each.name if variables.NAME.fullmatch(each.name) else "this line"
        cure = "" if stale[each] else "; remove it, or build it from the agent's variables"
        yield Problem(f"{name} would keep the present credentials{cure}", place(dest, content, each.offset))
    if any(stale.values()):
        wanted = {each: _written_as(each, field) for each, field in own.members.items()} | stale
        pairs = {each.name: f"{each.name}={field}" for each, field in wanted.items() if field}
        options = shlex.join(word for pair in pairs.values() for word in ("--variable", pair))
        yield Problem(f"to write the file's own names, repeat init with: {options}")


def _resolved(found: Sequence[Assignment], own_names: Collection[str]) -> Iterator[Assignment]:
    """Yield the assignments with their references replaced, except in values that follow the agent's."""
    values = {each.name: each.value for each in found if not _REFERENCE.search(each.value)}

    def value_of(reference: re.Match[str]) -> str:
        return values.get(reference[1] or reference[3], reference[2] or reference[0])

    for each in found:
        if each.name in own_names or not _refers_to(each.value, own_names):
            yield replace(each, value=_REFERENCE.sub(value_of, each.value[:_LONGEST_VALUE]))
        else:
            yield each


def _refers_to(value: str, names: Collection[str]) -> bool:
    return any((braced or bare) in names for braced, _, bare in _REFERENCE.findall(value))


def _may_be_of_other_service(own: Login, logins: Sequence[Login]) -> bool:
    """Whether the file has only a bare "user" or "password", beside a database's login under other names."""
    is_bare = all(each.name in ("user", "password") for each in own.members)
    return is_bare and any(_is_of_database(login) and "password" in login.facts for login in logins)


def _in_other_profiles(
    found: Sequence[Assignment], own_names: Collection[str], of_keys: _Known
) -> Iterator[Assignment]:
    """Yield the agent's names in later documents, unless their URL shows another database.

    A profile is often chosen outside of the file.
    """
    for login in file_logins.grouped(each for each in found if each.document and each.name in own_names):
        is_elsewhere = of_keys.differs(login, "database") and not of_keys.agrees(login, "user")
        if not (is_elsewhere or of_keys.is_other_engine(login)):
            yield from login.members


def _stale(own: Login, logins: Sequence[Login], of_keys: _Known) -> Iterator[tuple[Assignment, str]]:
    """Yield the variables of the present login, each with the field that can replace it, or ""."""
    known = _Known([*of_keys.logins, own.facts])
    main = None
    if "password" not in own.facts or of_keys.is_other_engine(own):
        known = of_keys if of_keys.is_other_engine(own) else known
        if main := _main_login(logins, known):
            known = _Known([*known.logins, main.facts])
    own_stems = {file_logins.split_name(each.name)[0] for each in own.members}
    if main:
        own_stems.add(main.stem)
    for whole in logins:
        is_beside_url = not whole.stem and "engine" in whole.facts
        is_sibling = whole is not main and whole.stem in own_stems
        login = _without_address(whole) if is_beside_url or is_sibling else whole
        is_main = whole is main or _overrides(login, own_stems, known)
        if not (is_main or _is_same(login, known)):
            continue
        # A replica, or a second database of the same account, must keep its address.
        is_elsewhere = not is_main and any(
            known.differs(login, field) for field in ("host", "port", "database")
        )
        for each, field in login.members.items():
            if field in ("user", "password") or (field and not is_elsewhere):
                yield each, _written_as(each, field) if _is_writable(each, field, of_keys) else ""
            elif known.has_password(each, field):
                is_whole = each.value in known.values("password") and _is_writable(each, field, of_keys)
                yield each, "password" if is_whole else ""


def _without_address(login: Login) -> Login:
    """Return the login without names such as "port", which may be the application's own."""
    rest = Login(login.stem)
    for each, field in login.members.items():
        if field not in ("host", "port", "database"):
            rest.add(each, field)
    return rest


def _main_login(logins: Sequence[Login], known: _Known) -> Login | None:
    """Return the login that the application most likely uses, in a file without the agent's password."""

    def evidence(login: Login) -> tuple[int, bool]:
        agreeing = sum(known.agrees(login, field) for field in ("database", "user", "password"))
        return agreeing, bool(_MAIN_DATABASE.fullmatch(login.stem))

    candidates = [
        login
        for login in logins
        if _is_of_database(login) or _has_known_account(login, known)
        if not known.is_other_engine(login) or all(evidence(login))
        if {"password", "url", "user", "host"}.intersection(login.members.values())
        if any(evidence(login)) or not (known.differs(login, "database") or known.differs(login, "user"))
    ]
    return max(candidates, key=evidence, default=None)


def _is_of_database(login: Login) -> bool:
    has_name = not login.facts.get("database", "0").isdigit()  # a cache has numbers
    return bool("engine" in login.facts or has_name or ABOUT_DATABASE.search(login.stem))


def _has_known_account(login: Login, known: _Known) -> bool:
    """Whether user and host agree. Many services are at localhost, so there the name must fit too."""
    is_local = _canonical(login.facts.get("host", "")) == "localhost"
    is_distinct = not is_local or login.stem in ("", *known.values("database"))
    return is_distinct and known.agrees(login, "user") and known.agrees(login, "host")


def _overrides(login: Login, own_stems: Collection[str], known: _Known) -> bool:
    """Whether the names are another spelling of the agent's, or a framework prefers them."""
    if login.stem.startswith("%prod"):
        return login.stem.removeprefix("%prod") in own_stems
    if login.stem in (*own_stems, "db") and login.facts.keys() & {"user", "password"}:
        return not any(known.differs(login, field) for field in ("engine", "host", "database", "user"))
    return bool(_SPRING_POOL.fullmatch(login.stem))


def _is_same(login: Login, known: _Known) -> bool:
    """Whether the values show the known account, or the known database without another account."""
    if known.is_other_engine(login) or known.differs(login, "user"):
        return False
    if any(known.has_password(each, field) for each, field in login.members.items()):
        return not (known.differs(login, "host") and known.differs(login, "database"))
    if known.differs(login, "database") or known.differs(login, "host"):
        return False
    is_main = bool(_MAIN_DATABASE.fullmatch(login.stem))
    if "engine" in login.facts:
        return known.agrees(login, "database") or is_main or not login.stem
    if known.agrees(login, "user"):
        has_address = known.agrees(login, "database") or known.agrees(login, "port")
        return is_main or (has_address and "password" in login.facts)
    return is_main and "password" in login.facts and not known.values("password")


def _is_writable(assignment: Assignment, field: str, of_keys: _Known) -> bool:
    """Whether the setting ``variables`` can give the variable a value of its present form."""
    if assignment.document or not assignment.is_plain or not variables.NAME.fullmatch(assignment.name):
        return False
    if field != "url":
        return True
    scheme = assignment.value.removeprefix("jdbc:").partition("://")[0]
    return scheme in urls.ENGINES or scheme in of_keys.values("scheme")


def _written_as(assignment: Assignment, field: str) -> str:
    """Return the field of the setting ``variables`` that keeps the form of the value."""
    if field == "host" and re.search(r"^[^:]+:\d+$|\]:\d+$", assignment.value):
        return "address"
    if field != "url" or not assignment.value.startswith("jdbc:"):
        return field
    return "jdbc_url_with_login" if "password" in file_logins.facts_in(assignment.value) else "jdbc_url"


def _facts_of(database: Database) -> dict[str, str]:
    fields = variables.values(database, {name: name for name in variables.FIELDS if "url" not in name})
    return {**fields, "engine": database.engine, "scheme": database.notation.scheme}


def _canonical(value: str) -> str:
    return "localhost" if value in ("127.0.0.1", "[::1]", "::1") else value
