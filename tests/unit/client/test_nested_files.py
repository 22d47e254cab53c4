"""Nested files as keys and back. Each format's own reader judges whether a document has survived."""

from __future__ import annotations

import json
import tomllib
from random import Random

import javaproperties
import pytest
import tomli_w
import yaml

from etcd_common.documents import nested
from etcd_common.documents.nested_formats import read, write
from etcd_common.textfiles import TextError

LOADERS = {
    "yaml": yaml.safe_load,
    "json": json.loads,
    "toml": tomllib.loads,
    "properties": javaproperties.loads,
}
DUMPERS = {
    "yaml": lambda data, random: yaml.safe_dump(
        data, default_flow_style=random.random() < 0.3, allow_unicode=False, sort_keys=False
    ),
    "json": lambda data, random: json.dumps(data, indent=random.choice([None, "\t"])),
    "toml": lambda data, random: tomli_w.dumps(data),
}
PIECES = [
    *"ab01./%\"'\\#:=,-[]{}&*!|>~ \t\n\r\0\x7f\x85\xa0\u2028\ufeff“é键😀",
    *("007", "1.10", "no", "true", "null", "1e3", "0x1F", "2026-01-02", "{}", "[]", "%2F", "25", "<<", "---"),
]
SEEDS = range(150)


def keys(form, text, quotes=None, warnings=None):
    content = text.encode() if isinstance(text, str) else text
    found = read(form, content, quotes, pytest.fail if warnings is None else warnings.append)
    return {key.decode(): value.decode() for key, value in found.items()}


def text_of(form, found):
    return write(form, {key.encode(): value.encode() for key, value in found.items()}, "keep")


SAME = {"db/port": "5432", "db/version": "1.10", "db/tls": "true", "hosts/0": "a", "hosts/1": "b"}


@pytest.mark.parametrize("saved", [str, "\ufeff{}".format, lambda text: text.replace("\n", "\r\n")])
@pytest.mark.parametrize(
    ("form", "text", "expected"),
    [
        ("yaml", "db:\n  port: 5432\n  version: 1.10\n  tls: true\nhosts: [a, 'b']\n", SAME),
        ("json", '{"db": {"port": 5432, "version": 1.10,\n"tls": true}, "hosts": ["a", "b"]}', SAME),
        ("toml", "hosts = [\n'a', # [\n\"b\"]\n[db]\nport = 5432\nversion = 1.10\ntls = true\n", SAME),
        ("properties", "db.port=5432\ndb.version : 1.10\ndb.tls true\nhosts.0=a\nhosts.1=\\\n  b\n", SAME),
        (
            "yaml",
            "a: 007\nb: no\nc:\nd: ~\ne: {}\nf: []\ng: 008\n404: |\n  x\n  y\n",
            {"a": "007", "b": "no", "c": "", "d": "~", "e": "{}", "f": "[]", "g": "008", "404": "x\ny\n"},
        ),
        (
            "yaml",
            "a.b: {/api/**: 1, 5%: 2, a%2F: 3}\n",
            {"a.b/%2Fapi%2F**": "1", "a.b/5%": "2", "a.b/a%252F": "3"},
        ),
        (
            "yaml",
            "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc:\n  x: 3\n  <<: [*a, *b]\n",
            {"a/x": "1", "a/y": "1", "b/y": "2", "b/z": "2", "c/x": "3", "c/y": "1", "c/z": "2"},
        ),
        ("yaml", "---\n# nothing\n", {}),
        (
            "json",
            '{"a": "007", "b": null, "c": "", "d": -0.0E+1, "": [{}]}',
            {"a": "007", "b": "null", "c": "", "d": "-0.0E+1", "/0": "{}"},
        ),
        (
            "toml",
            'a = 0x1F\n1.2 = 1_000\nt = 1979-05-27 07:32:00Z\n[[s]]\n"x.y" = {z = [+inf]}\n[[s]]\n[e]\n',
            {
                "a": "0x1F",
                "1/2": "1_000",
                "t": "1979-05-27 07:32:00Z",
                "s/0/x.y/z/0": "+inf",
                "s/1": "{}",
                "e": "{}",
            },
        ),
        (
            "properties",
            "log=INFO\nlog.file=C:\\\\x\nlist[0]=007\nname=\\u952e键 \n",
            {"log": "INFO", "log/file": "C:\\x", "list[0]": "007", "name": "键键 "},
        ),
    ],
)
def test_values_stay_as_they_are_written(form, text, expected, saved):
    assert keys(form, saved(text), "drop") == expected
    with_types = keys(form, saved(text), "keep")
    assert {key: nested.text_of(value) for key, value in with_types.items()} == expected
    exported = text_of(form, with_types)
    assert keys(form, exported, "keep") == with_types
    assert LOADERS[form](exported) == (LOADERS[form](text) or {})


@pytest.mark.parametrize(
    ("form", "text", "line", "reason"),
    [
        ("yaml", "a: 1\nb: 'true'\nc: '{}'\n", 2, "b is a string .*also in line 3"),
        ("yaml", "a: 1\n'404': x\n", 2, "--quotes"),
        ("yaml", "a: 1\nb: !!str 1\n", 2, "--quotes"),
        ("json", '{"a": ["x,\\"]",\n{},\n"1.5"]}', 3, "a/2 is a string"),
        ("toml", 'a = """\nx"""\n[b]\nc = "1.5"\n', 4, "b/c is a string"),
        ("yaml", "a:\n  x: 1\na:\n  y: 1\n", 3, "a is there twice"),
        ("json", '{"a": {"x": 1},\n"a": {"y": 1}}', 2, "a is there twice"),
        ("toml", "a = 1\na = 2\n", 2, "twice"),
        ("properties", "a.b=1\\\n2\n\na.b=2\n", 4, "a/b is there twice"),
        ("yaml", "a: 1\n---\na: 2\n", 3, "overrides a .*--spring-profile default"),
        ("properties", "a=1\n#---\nspring.profiles=x\n", 3, "--spring-profile: default, x"),
        ("properties", "a=1\n" + "b." * 70 + "=1", 2, "too deeply"),
        ("json", '{/*\n*/"a": [,]}', 2, "not JSON"),
        ("yaml", "a: 1\nb: {0: x, 1: y}\n", 2, "would write a list"),
        ("toml", "a = 1\n[b]\n0 = 1\n", 3, "would write a list"),
        ("yaml", "a: 1\nb: !Ref x\n", 2, "tag"),
        ("yaml", "a: 1\nb: !!set {x}\n", 2, "tag"),
        ("yaml", "a: 1\nb: !!binary AA==\n", 2, "tag"),
        ("yaml", "a: 1\nb: &b [*b]\n", 2, "its own alias"),
        ("yaml", "a: 1\nb: {<<: 1}\n", 2, "after <<"),
        ("yaml", "a: &a {x: 1}\nb:\n  <<: *a\n  <<: *a\n", 4, "<< is there twice"),
        ("yaml", "a: 1\n[b]: 1\n", 2, "expected a name"),
        ("yaml", "\n- a\n", 2, "not a list"),
        ("json", '{\n"a": NaN}', 2, "NaN"),
        ("json", '{\n"a": "\\ud800"}', 2, "no character"),
        ("json", '{\n/* x\n"a": 1}', 2, "not JSON"),
        ("json", '{"a":\n' + "[" * 70 + "]" * 70 + "}", 2, "too deeply"),
        ("properties", "a=1\nb=C:\\users\n", 2, "hexadecimal"),
        ("properties", "a=1\n".encode("utf-16"), 1, "not UTF-8"),
        ("yaml", "a: 1\nb: café".encode("latin-1"), 2, "not UTF-8"),
    ],
)
def test_what_cannot_round_trip_is_refused_with_its_line(form, text, line, reason):
    with pytest.raises(TextError, match=reason) as refused:
        keys(form, text)
    assert refused.value.line == line


def test_aliases_cannot_multiply_without_a_limit():
    levels = [f"l{n + 1}: &l{n + 1} [{', '.join([f'*l{n}'] * 9)}]" for n in range(20)]
    with pytest.raises(TextError, match="at most 100000 keys and 64 MiB"):
        keys("yaml", "\n".join([f"l0: &l0 [{'x' * 20_000}]", *levels]))


@pytest.mark.parametrize(("form", "text"), [("yaml", 'a: "true"\n'), ("toml", 'a = "true"\n')])
def test_quotes_are_dropped_or_kept(form, text):
    assert keys(form, text, "drop") == {"a": "true"}
    assert keys(form, text, "keep") == {"a": '"true"'}
    assert text_of(form, {"a": '"true"'}) == text
    assert text_of(form, {"a": "true"}) == text.replace('"', "")


@pytest.mark.parametrize(("quotes", "warned_lines"), [(None, [2, 3]), ("keep", [3])])
def test_a_literal_that_would_come_back_as_text_is_recorded_or_named(quotes, warned_lines):
    warnings = []
    found = keys("yaml", "text: '1.10'\nnumber: 1.10\nNO: 1.5\n", quotes, warnings)
    assert found == {"text": "1.10", "number": "!!plain 1.10", "NO": "1.5"}
    assert [each.line for each in warnings] == warned_lines
    assert text_of("yaml", found) == '"NO": 1.5\nnumber: 1.10\ntext: "1.10"\n'


def test_the_quotes_that_an_earlier_release_has_kept_are_no_data():
    assert yaml.safe_load(text_of("yaml", {"a": '"007"', "b": '""'})) == {"a": "007", "b": ""}


@pytest.mark.parametrize(
    ("content", "expected", "warning"),
    [
        ("\na=café\n".encode("latin-1"), {"a": "café"}, "ISO-8859-1"),
        ("\na=Größe\nb=Informação".encode("latin-1"), {"a": "Größe", "b": "Informação"}, "ISO-8859-1"),
        ("\ufeffa=1\n".encode() + "b=Ã©é".encode("latin-1"), {"a": "1", "b": "Ã©é"}, "ISO-8859-1"),
        ("\na=C:\\data\n", {"a": "C:data"}, "backslash"),
        ('\na="x"\n', {"a": '"x"'}, "quotes are a part"),
        ("\na=“x”\n", {"a": "“x”"}, "curly"),
        ("\na\uff1db\n", {"a\uff1db": ""}, "FULLWIDTH EQUALS"),
    ],
)
def test_doubtful_properties_are_read_as_java_does_with_a_warning(content, expected, warning):
    warnings = []
    assert keys("properties", content, warnings=warnings) == expected
    assert [(each.line, warning in each.reason) for each in warnings] == [(2, True)]


@pytest.mark.parametrize(
    ("form", "found", "reason"),
    [
        ("yaml", {b"a/b": b"1", b"a-": b"", b"a": b"2"}, "a has a value, and also the key a/b"),
        ("properties", {b"a/b.c": b"1"}, "a/b.c: a dot"),
        ("json", {b"a": b"\xff"}, "a: .* not UTF-8"),
        ("yaml", {b"404": b"", b'"404"': b""}, "with and without quotes"),
        ("toml", {b"a/" * 1000: b""}, "64 levels"),
    ],
)
def test_keys_that_a_format_cannot_hold_are_named(form, found, reason):
    with pytest.raises(TextError, match=reason):
        write(form, found)


def any_text(random):
    text = "".join(random.choices(PIECES, k=random.choice([0, 1, 1, 1, 2, 3, 6])))
    quotes = '"' * random.choice([0, 0, 0, 1, 2])
    return quotes + text + quotes


def any_data(random, form, depth=0):
    kind = random.choice(["map", "list", "text", "text", "literal"][2 * (depth > 3) :]) if depth else "map"
    if kind == "map":
        names = [any_text(random) for _ in range(random.randrange(5))]
        return {name: any_data(random, form, depth + 1) for name in names if name != "0"}
    if kind == "list":
        return [any_data(random, form, depth + 1) for _ in range(random.choice([0, 1, 2, 2, 11]))]
    literals = [True, False, 0, -7, 1.5, 1e22, *([] if form == "toml" else [None])]
    return any_text(random) if kind == "text" else random.choice(literals)


@pytest.mark.parametrize("form", DUMPERS)
def test_any_document_comes_back_with_its_types(form):
    for seed in SEEDS:
        random = Random(seed)
        data = any_data(random, form)
        exported = text_of(form, keys(form, DUMPERS[form](data, random), "keep", []))
        assert json.dumps(LOADERS[form](exported), sort_keys=True) == json.dumps(data, sort_keys=True), seed


@pytest.mark.parametrize("form", LOADERS)
def test_any_keys_come_back_or_are_refused(form):
    written = 0
    for seed in SEEDS:
        random = Random(seed)
        names = [any_text(random) for _ in range(4)] + ["0", "1"]
        found = {"/".join(random.choices(names, k=3)): any_text(random) for _ in range(4)}
        try:
            exported = text_of(form, found)
        except TextError:
            continue
        warnings = []
        back = keys(form, exported, "keep", warnings)
        # The keys may lose needless quotes, such as those of "007", and their order with them.
        assert LOADERS[form](text_of(form, back)) == LOADERS[form](exported) and len(back) == len(found), seed
        assert all("as in Java" in each.reason for each in warnings), seed
        written += 1
    assert written > len(SEEDS) * 0.7


@pytest.mark.parametrize("form", LOADERS)
def test_a_damaged_file_is_refused_or_comes_back(form):
    whole = text_of(form, {**SAME, "list/0/name": "x y", "list/1": "{}", "text": "a\nb"})
    for seed in SEEDS:
        random = Random(seed)
        at = random.randrange(len(whole))
        try:
            found = keys(form, whole[:at] + any_text(random) + whole[at + random.randrange(3) :], "keep", [])
        except TextError as error:
            assert error.line, seed
        else:
            assert keys(form, text_of(form, found), "keep", []) == found, seed


def test_comments_and_trailing_commas_change_no_json():
    for seed in SEEDS:
        random = Random(seed)
        data = {"url": "http://a/*b*/,]", "data": any_data(random, "json")}
        *lines, last = json.dumps(data, indent=1).split("\n")
        commented = "".join(line + random.choice(['// "a\n', '/* //\n" */', "\n"]) for line in lines)
        assert keys("json", f"{commented}, //\n{last}", "keep") == keys("json", json.dumps(data), "keep"), (
            seed
        )


def test_comments_without_a_space_give_one_warning():
    warnings = []
    assert keys("yaml", "a: 1 #端口\nb: #留空\nc: #none\n", "drop", warnings) == {"a": "1", "b": "", "c": ""}
    assert [(warning.line, "also in line 3" in warning.reason) for warning in warnings] == [(2, True)]


def test_profiles_choose_among_documents():
    text = (
        b"db: {port: 1}\nadmins: [a, b]\n---\nname: x\n---\n"
        b"spring.config.activate.on-profile: prod | test\ndb.port: 2\nadmins: [c]\n---\n"
        b"spring: {profiles: '!prod & !test'}\nname: z\n---\n"
    )
    assert read("yaml", text, None, pytest.fail, ["prod"]) == {
        b"db.port": b"2",
        b"admins/0": b"c",
        b"name": b"x",
    }
    assert read("yaml", text, None, pytest.fail, ["default"])[b"name"] == b"z"
    assert keys("yaml", "a: 1\n---\nb: 2\n") == {"a": "1", "b": "2"}
    with pytest.raises(TextError, match="expected one of default, prod, test"):
        read("yaml", text, None, pytest.fail, ["pord"])
