"""Permissions and the file of users and roles: what covers what, and the changes between two states."""

from __future__ import annotations

import itertools

import pytest
import tomli_w
from hypothesis import given
from hypothesis import strategies as st

from etcd_client.admin.access import Access, User, parse, plan, written
from etcd_client.admin.permissions import OPEN_END, AccessError, Permission, Span, grants, listed
from etcd_client.ops import prefix_of

KEYS = [bytes(each) for size in (1, 2) for each in itertools.product(b"abc", repeat=size)]
spans = st.one_of(
    st.sampled_from(KEYS).map(Span),
    st.tuples(st.sampled_from(KEYS), st.sampled_from(KEYS)).map(
        lambda pair: Span(min(pair), max(pair) + b"a")
    ),
    st.sampled_from(KEYS).map(lambda key: Span(key, OPEN_END)),
    st.sampled_from(KEYS).map(lambda key: Span(*prefix_of(key))),
)
permissions = st.builds(Permission, st.sampled_from(["read", "write", "readwrite"]), spans)
roles = st.dictionaries(st.sampled_from(["a", "b"]), st.lists(permissions, max_size=4))


def is_in(key: bytes, span: Span) -> bool:
    if not span.range_end:
        return key == span.key
    return span.key <= key and (span.range_end == OPEN_END or key < span.range_end)


@given(roles, st.sampled_from(["read", "write"]), st.sampled_from(KEYS))
def test_a_key_is_granted_by_a_permission_that_has_it(
    found: dict[str, list[Permission]], verb: str, key: bytes
) -> None:
    expected = any(verb in each.kind and is_in(key, each.span) for role in found.values() for each in role)
    answer = grants(found, verb, Span(key))
    assert (answer.gap is None) == expected
    assert all(is_in(key, each.span) and verb in each.kind for _, each in answer.used)


@given(roles, spans)
def test_a_range_is_granted_if_every_key_is(found: dict[str, list[Permission]], span: Span) -> None:
    """The keys that can differ are the ends of the permissions; a gap is a key that none of them has."""
    every = [each for role in found.values() for each in role if each.permits("read")]
    ends = {each.span.end for each in every if each.span.end is not None}
    expected = all(
        any(is_in(key, each.span) for each in every) for key in {span.key, *ends} if is_in(key, span)
    )
    answer = grants(found, "read", span)
    assert (answer.gap is None) == expected
    if answer.gap is not None:
        assert is_in(answer.gap, span) and not any(is_in(answer.gap, each.span) for each in every)


def test_root_can_do_everything() -> None:
    answer = grants({"root": []}, "write", Span(b"\0", OPEN_END))
    assert answer.gap is None and [str(each) for _, each in answer.used] == ["readwrite every key"]


def test_how_spans_are_shown() -> None:
    for span, text in (
        (Span(b"/a"), "/a"),
        (Span(*prefix_of("/app/")), "prefix /app/"),
        (Span(*prefix_of("")), "every key"),
        (Span(b"", OPEN_END), "every key"),
        (Span(b"/a", b"/c"), "[/a, /c)"),
        (Span(b"/a", OPEN_END), "[/a, <open ended>"),
        (Span(b"a\n\xff"), "a\\n\\xff"),
    ):
        assert str(span) == text
    found = [Permission("read", Span(b"b")), Permission("readwrite", Span(b"a"))]
    assert (listed(found, "read"), listed(found, "write")) == (["a", "b"], ["a"])


FILE = """
[roles.app]
read = [{ from = "/a", to = "/c" }, { from = "/x" }]
readwrite = [{ key = "/motd" }, { prefix = "/app/" }]

[roles.all]
read = [{ prefix = "" }]

[users.app]
roles = ["app", "all"]

[users.root]
roles = ["root"]
"""


def test_a_file_read_and_written() -> None:
    access = parse(FILE)
    assert access.users["app"].roles == {"app", "all"}
    assert Permission("readwrite", Span(*prefix_of("/app/"))) in access.roles["app"]
    assert parse(tomli_w.dumps(written(access))) == access
    with pytest.raises(
        AccessError, match="'r': a file cannot have its permission on a key that is not UTF-8"
    ):
        written(Access(roles={"r": frozenset([Permission("read", Span(b"\xff"))])}))


def test_the_plan_names_every_change_in_a_safe_order() -> None:
    now = Access(
        users={"root": User(frozenset(["root"])), "old": User(), "app": User(frozenset(["app", "old"]))},
        roles={
            "root": frozenset([Permission("readwrite", Span(b"", OPEN_END))]),
            "old": frozenset(),
            "app": frozenset([Permission("read", Span(b"/motd")), Permission("read", Span(b"/z"))]),
        },
    )
    changes = plan(now, parse(FILE))
    assert [each.text for each in changes] == [
        "+ role all",
        "+ role all: read every key",
        "+ role app: read [/a, /c)",
        "+ role app: read [/x, <open ended>",
        "+ role app: readwrite prefix /app/",
        "~ role app: readwrite /motd, not read",
        "+ user app: role all",
        "- user old",
        "- role app: read /z",
        "- role old",
    ]
    assert plan(parse(FILE), parse(FILE)) == []
    assert [each.text for each in plan(now, Access())] == [
        "- user app",
        "- user old",
        "- role app",
        "- role old",
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[", "expected TOML"),
        ("[user.a]", "user: expected one of users, roles"),
        ("users = 1", "users: expected tables such as [users.app]"),
        ("[roles]\na = 1", "roles.a: expected a table such as [roles.app]"),
        ("[roles.a]\nexec = []", "roles.a.exec: expected one of read, write, readwrite"),
        ("[roles.a]\nread = ['/a']", "roles.a.read: expected { key = ... }"),
        ("[roles.a]\nread = [{ key = '/a', prefix = '/b' }]", "roles.a.read: expected { key = ... }"),
        ("[roles.a]\nread = [{ from = '/b', to = '/a' }]", "roles.a.read: expected { key = ... }"),
        ("[roles.a]\nread = [{ key = 'k' }]\nwrite = [{ key = 'k' }]", "roles.a: k is there twice"),
        ("[users.a]\nroles = ['x']", "users.a: the role 'x' is not in the file"),
        ("[users.a]\nroles = 'x'", "users.a.roles: expected a list of names"),
        ("[users.a]\npassword = 'x'", "users.a.password: expected one of roles, password_file, no_password"),
        (
            "[users.a]\npassword_file = 'x'\nno_password = true",
            "users.a: expected password_file with a path, or",
        ),
    ],
)
def test_a_file_that_cannot_be_used(text: str, expected: str) -> None:
    with pytest.raises(AccessError) as caught:
        parse(text)
    assert str(caught.value).startswith(expected) and "\n" not in str(caught.value)
