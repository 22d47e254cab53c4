"""A placeholder may be filled in before its file is parsed, so an export must give it the same quotes."""

from __future__ import annotations

import json

import pytest

from tests.unit.client.test_nested_files import LOADERS, keys, text_of

PLACEHOLDERS = [
    *("<%= ENV.fetch(NAME) %>", "${PASSWORD}", "${PASSWORD:-x}", "$PASSWORD", "$(password)", "x#{Password}#"),
    *("x{{ .Values.password }}", "x{% if a %}b{% endif %}", "db://u:${PASSWORD}@host/é", "${A:${B}}"),
    *("$db_password", "$B", "$dbHost:$port", "Bearer $token", "db://u:$password@host/d?a=b"),
]
QUOTED = [
    *(("yaml", f"a: {value}\n") for value in ('"X"', "'X'", "|-\n  X", "|\n  X\n  y", '"X\\ty"', "'X''s'")),
    *(("toml", f"a = {value}\n") for value in ('"X"', "'X'", '"""X"""', "'''X'''", "'''\nX\ny'''", "'X\\y'")),
    ("json", '{\n  "a": "X"\n}\n'),
]


@pytest.mark.parametrize("placeholder", PLACEHOLDERS)
def test_a_placeholder_comes_back_as_it_was_written(placeholder):
    for form, file in [*QUOTED, ("yaml", "a: X\n"), ("yaml", "a:\n- 'X'\n- X\n")]:
        text = file.replace("X", placeholder)
        assert text_of(form, keys(form, text, "keep")) == text


@pytest.mark.parametrize(
    ("form", "text"),
    [
        ("yaml", 'a: "<%= ENV[\'A\'] %>"\nb: \'<%= ENV["B"] %>\'\nc: <%= ENV["C"] %>\n'),
        ("yaml", 'a: "{{ a }}"\nb: "@project.version@"\n'),
        ("toml", "a = '<%= ENV[\"A\"] %>'\n"),
        ("properties", "a=<%= ENV['A'] != '#' %>\nb=${B:-x}\nc={{ .C | default \"a:b\" }}\nd=\"${D}\"\n"),
        ("properties", "a=${A:-${B}}\nb=${A:-jdbc:postgresql://${B:-${C}}:5432/shop}\n"),
    ],
)
def test_the_code_in_a_placeholder_gets_no_escapes(form, text):
    assert text_of(form, keys(form, text, "keep", [])) == text


@pytest.mark.parametrize("other", LOADERS)
def test_the_kept_quotes_are_no_data_in_any_format(other):
    for form, file in QUOTED:
        text = file.replace("X", "${A}")
        assert LOADERS[other](text_of(other, keys(form, text, "keep"))) == LOADERS[form](text)


@pytest.mark.parametrize("form", LOADERS)
@pytest.mark.parametrize("value", ['"${A}"', "'${A}'", '!!str "x"'])
def test_quotes_that_were_put_into_a_key_stay_data(form, value):
    assert LOADERS[form](text_of(form, {"a": value})) == {"a": value}


@pytest.mark.parametrize("form", ["yaml", "json"])
@pytest.mark.parametrize("value", ['!!str "${A}"', '""${A}""', "''${A}''"])
def test_a_text_that_looks_like_kept_quotes_comes_back(form, value):
    assert LOADERS[form](text_of(form, keys(form, json.dumps({"a": value}), "keep"))) == {"a": value}


@pytest.mark.parametrize(
    "value",
    [
        *("pa$WORD", "pa$word", "$uper$ecret", "$k9!x", "k#$f9", "$$word", "5 $", "a@b@c", "5%{", "<%"),
        *("$2a$10$N9qo8uLO", "$apr1$salt.$hash", "$pbkdf2-sha256$29000$a.$b", '{"a": {"b": 1}}'),
    ],
)
def test_other_texts_are_stored_without_quotes(value):
    assert keys("yaml", f"a: '{value}'", "keep") == {"a": value}


def test_only_keep_changes_what_is_stored():
    text, warnings = "a: ${A}\nb: '${B}'\nc: \"${C}\"\n", []
    plain = {"a": "${A}", "b": "${B}", "c": "${C}"}
    assert keys("yaml", text, "drop") == keys("yaml", text, None, warnings) == plain
    assert [(each.line, "--quotes keep" in each.reason) for each in warnings] == [(2, True)]
    assert keys("yaml", text, "keep") == {"a": "${A}", "b": "!!str '${B}'", "c": '!!str "${C}"'}


@pytest.mark.parametrize(("form", "text"), [("json", '{"a": "${A}"}'), ("toml", 'a = "${A}"')])
def test_quotes_that_each_export_writes_are_not_stored(form, text):
    assert keys(form, text) == keys(form, text, "keep") == {"a": "${A}"}


@pytest.mark.parametrize(("choice", "lines"), [("keep", [2]), (None, [2]), ("drop", [])])
def test_a_name_loses_the_quotes_of_its_placeholder_with_a_warning(choice, lines):
    warnings = []
    stored = keys("yaml", '${A}: v\n"${KEY}":\n  a: v\n', choice, warnings)
    assert stored == {"${A}": "v", "${KEY}/a": "v"}
    assert [each.line for each in warnings] == lines


@pytest.mark.parametrize(
    ("value", "written"),
    [
        ("${URL:http://h:80/a?b=c#d!e}", r"${URL\:http\://h\:80/a?b\=c\#d\!e}"),
        ("#{a == b ? 'x' : 'y'}", r"\#{a \=\= b ? 'x' \: 'y'}"),
        ("$(a:b)", r"$(a\:b)"),
    ],
)
def test_a_placeholder_that_is_filled_in_after_parsing_keeps_its_escapes(value, written):
    assert text_of("properties", {"a": value}) == f"a={written}\n"
