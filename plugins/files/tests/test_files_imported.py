"""A file that is imported and rendered has the same data for the parser of its format."""

import json
import subprocess
from dataclasses import replace
from random import Random

import javaproperties
import pytest

from etcd_agent import RenderError
from etcd_agent.model import omissions
from etcd_common.documents.nested_formats import read
from tests.plugin_support import functions_of, resource_of, view_of
from tests.service_support import needs
from tests.unit.client.test_nested_files import DUMPERS, LOADERS, any_data, any_text
from tests.waiting import WAIT_S


def imported(form, text):
    return {key.decode(): value.decode() for key, value in read(form, text.encode(), "keep", str).items()}


def on_host(form, *layers, **settings):
    """The file that a host gets from the keys of these layers, and the warnings."""
    prefixes = tuple(f"/layer{number}" for number in range(len(layers)))
    resource = replace(resource_of("files", settings), layers=prefixes)
    values = {f"{prefixes[at]}/{key}": value for at, keys in enumerate(layers) for key, value in keys.items()}
    with omissions.collected() as warnings:
        return functions_of("files", resource)[f"tree_{form}"](view_of(resource, values)), warnings


@pytest.mark.parametrize("form", LOADERS)
def test_any_file_arrives_with_its_data(form):
    for seed in range(100):
        random = Random(seed)
        if form == "properties":
            data = {any_text(random): any_text(random) for _ in range(5)}
            text = javaproperties.dumps(data)
        else:
            data = any_data(random, form)
            text = DUMPERS[form](data, random)
        arrived, _ = on_host(form, imported(form, text), mapping="nested", quotes="keep")
        assert json.dumps(LOADERS[form](arrived), sort_keys=True) == json.dumps(data, sort_keys=True), seed


@needs("/usr/bin/ruby")
@pytest.mark.parametrize("mapping", ["nested", "json"])
def test_strings_stay_strings_for_ruby(mapping):
    random = Random(1)
    pieces = [*"0189,._:-+", "e+1", "0x", "0b", "2026-1-2", " 1:02:03", "yEs", "nULL", "iNf"]
    texts = ["".join(random.choices(pieces, k=random.randint(1, 4))) for _ in range(600)]
    texts = [text for text in texts if mapping == "nested" or not text.startswith(":")] + [":8080"]
    keys = imported("yaml", json.dumps({"a": texts})) if mapping == "nested" else {"a": json.dumps(texts)}
    arrived, _ = on_host("yaml", keys, mapping=mapping)
    ruby = ["ruby", "-ryaml", "-rjson", "-e", "puts YAML.safe_load(STDIN.read).to_json"]
    assert json.loads(subprocess.check_output(ruby, input=arrived, text=True, timeout=WAIT_S)) == {"a": texts}


def test_symbols_stay_symbols():
    text = ':adapter: :redis\nname: ":redis"\n'
    assert on_host("yaml", imported("yaml", text), mapping="nested") == (text, [])


@pytest.mark.parametrize(
    ("lower", "upper", "settings", "expected", "warning_count"),
    [
        ("[1, 2, 3]", {"a/0": "9"}, {}, [9], 0),
        ("[1, 2, 3]", {"a/0": "9"}, {"layer_lists": "merge"}, [9, 2, 3], 0),
        ("[1, 2, 3]", {"a/1": "9"}, {}, [1, 9, 3], 0),
        ("[1, 2, 3]", {"a": "[]"}, {}, [], 0),
        ("[]", {"a/0": "9"}, {}, [9], 0),
        ("{}", {"a/b": "9"}, {}, {"b": 9}, 0),
        ("{b: 1}", {"a": "{}"}, {}, {"b": 1}, 0),
        ("{b: 1}", {"a": "null"}, {}, None, 0),
        ("{0: 1, 1: 2, b: 3}", {"a/0": "9"}, {}, {"0": 9, "1": 2, "b": 3}, 0),
        ("[{b: 1}, {b: 2}]", {"a/0/c": "9"}, {}, [{"c": 9}], 0),
        ("[{b: 1, c: 1}, 2]", {"a/0/c": "9"}, {}, [{"b": 1, "c": 9}, 2], 1),
        ("[{b: 1, c: 1}, 2]", {"a/0/c": "9"}, {"layer_lists": "replace"}, [{"c": 9}], 0),
    ],
)
def test_layers(lower, upper, settings, expected, warning_count):
    text, warnings = on_host("json", imported("yaml", f"a: {lower}"), upper, mapping="nested", **settings)
    assert (json.loads(text), len(warnings)) == ({"a": expected}, warning_count)
    assert all(isinstance(each, omissions.Refusal) for each in warnings)


def test_a_list_of_properties_is_replaced():
    assert on_host("properties", {"a[0]": "1", "a[1]": "2"}, {"a[0]": "9"}) == ("a[0]=9\n", [])


def test_a_resource_without_a_mapping_keeps_its_output_and_warns():
    layers = imported("yaml", "a/b: 1\nc: 0.50\nd: [1, 2]\ne: 1\n"), {"d/0": "9"}
    text, (warning,) = on_host("yaml", *layers, lists=True)
    assert text == "a%2Fb: 1\nc: '0.50'\nd:\n- 9\n- 2\ne: 1\n" and " in /a%2Fb, /c, /d; " in warning
    assert on_host("yaml", *layers, lists=True, mapping="json") == (text, [])


@pytest.mark.parametrize(
    ("lower", "upper"),
    [
        ("a.b.c: 1", "a: {b: {c: 9}}"),
        ("a: {b: {c: 1}}", "a: {b.c: 9}"),
        ("Logging: {Level: 1}", "logging: {level: 9}"),
        ("Logging: {Level: 1}", "'Logging:Level': 9"),
        ("max-size: 1", "maxSize: 9"),
        ("max_size: 1", "max-size: 9"),
        ("a: {'[b.c]': 1}", "a.b.c: 9"),
        ("a.b: [1, 2]", "a: {b: [9]}"),
        ("a.b: [1, 2]", "a: {b: []}"),
        ("a.b: x,y", "a: {b: [9]}"),
        ("a: [1, 2]", "A[0]: 9"),
    ],
)
def test_a_layer_spells_a_name_in_another_way(lower, upper):
    layers = imported("yaml", f"{lower}\nz: 1"), imported("yaml", upper)
    both, (warning,) = on_host("yaml", *layers, mapping="nested")
    assert next(iter(layers[0])) in warning and "layer_names" in warning
    assert isinstance(warning, omissions.Refusal)
    assert imported("yaml", both) == layers[0] | layers[1]
    assert on_host("yaml", *layers, mapping="nested", layer_names="exact") == (both, [])
    text, warnings = on_host("yaml", *layers, mapping="nested", layer_names="relaxed")
    assert (imported("yaml", text), warnings) == (layers[1] | {"z": "1"}, [])


@pytest.mark.parametrize(
    ("lower", "upper"),
    [
        ({"level/org.web": "1"}, {"level/org": "9"}),
        ({"hosts/10.0.0.1": "1"}, {"hosts/10.0.0.2": "9"}),
        ({"http_proxy": "1", "HTTP_PROXY": "1"}, {"http_proxy": "9"}),
    ],
)
def test_similar_names_are_different_settings(lower, upper):
    text, warnings = on_host("json", lower, upper, mapping="nested", layer_names="relaxed")
    assert (imported("json", text), warnings) == (lower | upper, [])


def test_properties_take_names_with_dots():
    assert on_host("properties", {"level/org.web": "1"}) == ("level.org.web=1\n", [])
    with pytest.raises(RenderError, match="a/b is there twice"):
        on_host("properties", {"a.b": "1", "a/b": "2"})


@pytest.mark.parametrize("form", ["properties", "ini", "env"])
def test_numbered_names_stay_in_a_format_without_lists(form):
    layers = {"shard/0/url": "first", "shard/1/url": "second"}, {"shard/0/url": "own"}
    text, (warning,) = on_host(form, *layers, mapping="nested")
    assert "own" in text and "second" in text and "shard/1/url" in warning
    assert isinstance(warning, omissions.Refusal)
    assert on_host(form, *layers, mapping="nested", layer_lists="merge") == (text, [])
    assert "second" not in on_host(form, *layers, mapping="nested", layer_lists="replace")[0]


def test_numbered_names_stay_in_a_profile_of_properties():
    text = b"a.0=1\na.1=2\nb[0]=1\nb[1]=2\n#---\nspring.profiles=x\na.0=9\nb[0]=9\n"
    assert read("properties", text, "keep", str, ["x"]) == {b"a/0": b"9", b"a/1": b"2", b"b[0]": b"9"}


@pytest.mark.parametrize("lower", [{"a/0": "x"}, {"a": "[]"}])
def test_json_in_the_place_of_a_list_is_text_with_a_warning(lower):
    text, (warning,) = on_host("json", lower, {"a": '["b"]'}, mapping="nested")
    assert json.loads(text) == {"a": '["b"]'} and "a/0" in warning


@pytest.mark.parametrize(
    ("form", "text"), [("yaml", "a: \"<%= A %>\"\nb: '${B}'\nc: <%= C %>\n"), ("toml", "a = '${A}'\n")]
)
def test_placeholders_arrive_with_their_quotes(form, text):
    assert on_host(form, imported(form, text), mapping="nested") == (text, [])
    arrived, (warning,) = on_host(form, imported(form, text))
    assert LOADERS[form](arrived) == LOADERS[form](text) and " in /a" in warning and "/c" not in warning


@pytest.mark.parametrize("settings", [{}, {"mapping": "nested"}, {"mapping": "json"}, {"types": "text"}])
@pytest.mark.parametrize("form", ["json", "properties", "ini", "env"])
def test_the_quotes_of_a_placeholder_are_no_data(form, settings):
    kept = imported("yaml", "s: {a: '${A}'}")
    assert on_host(form, kept, **settings) == on_host(form, {"s/a": "${A}"}, **settings)
