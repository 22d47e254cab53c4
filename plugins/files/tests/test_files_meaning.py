"""The file says what the keys say: a text stays that text, and a list stays a list."""

import configparser
import io
import json
from datetime import date
from pathlib import Path
from random import Random

import dotenv
import pytest

from etcd_agent import RenderError
from etcd_agent.apply.applier import snapshot_with
from etcd_agent.config import agent_file
from etcd_agent.daemon.passes import applier_of
from etcd_agent.model.results import NO_KEYS
from etcd_common.documents.nested_formats import read
from tests.plugin_support import functions_of, resource_of, view_of
from tests.unit.agent.support import write_tree
from tests.unit.client.test_nested_files import LOADERS

TEXTS = [
    *("007", "010", "008", "0x1F", "0o7", "0b1", "1_000", "+1", "-0", "12:30", "12345678901234567890123"),
    *("1.10", "0.50", "1.", ".5", "1e3", "1E+3", "1e-05", ".inf", "inf", "nan", "0.10000000000000000001"),
    *("NO", "no", "yes", "on", "Off", "y", "True", "FALSE", "", "~", "Null", "NULL"),
    *("2026-01-02", "2026-13-45", "1979-05-27T07:32:00Z", "07:32:00", "=", "<<"),
]
TYPED = {"8080": 8080, "-1": -1, "0": 0, "1.5": 1.5, "1.0": 1.0, "true": True, "false": False, "[]": []}
LITERALS = {
    "yaml": [each for each in TEXTS if each not in ("2026-13-45", "=", "<<")] + ["null"],
    "json": ["1.10", "0.50", "1e3", "1E+3", "1e-05", "-0", "12345678901234567890123", "null"],
    "toml": ["1.10", "0x1F", "1_000", "+1", "1e3", "inf", "2026-01-02", "1979-05-27 07:32:00Z", "07:32:00"],
}
"""What each format allows without quotes."""


def ini_values(text):
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(text)
    return dict(parser["main"])


READERS = LOADERS | {"ini": ini_values, "env": lambda text: dotenv.dotenv_values(stream=io.StringIO(text))}


def on_host(form, keys, mapping="nested", **more):
    """The data that a program reads from the file of these keys."""
    resource = resource_of("files", {"mapping": mapping, "section": "main", "env_case": "keep"} | more)
    view = view_of(resource, {f"/{key}": value for key, value in keys.items()})
    return READERS[form](functions_of("files", resource)[f"tree_{form}"](view))


def imported(form, text, quotes=None):
    return {key.decode(): value.decode() for key, value in read(form, text.encode(), quotes, str).items()}


def with_types(data):
    return json.dumps(data, sort_keys=True, default=repr)


@pytest.mark.parametrize("mapping", ["nested", "json"])
@pytest.mark.parametrize("form", READERS)
def test_a_value_that_parsing_would_change_stays_text(form, mapping):
    keys = {f"v{number}": text for number, text in enumerate(TEXTS)}
    if mapping == "json":  # It takes each number that Python writes back alike.
        keys = {key: text for key, text in keys.items() if text not in ("1e-05", "12345678901234567890123")}
    assert on_host(form, keys, mapping) == keys


@pytest.mark.parametrize("form", LITERALS)
def test_names_and_items_stay_text_too(form):
    keys = {"codes/NO": "a", "codes/007": "b", "codes/1.10": "c", "list/0": "007", "list/1/0": ""}
    assert on_host(form, keys) == {"codes": {"NO": "a", "007": "b", "1.10": "c"}, "list": ["007", [""]]}


@pytest.mark.parametrize("form", LITERALS)
def test_a_value_that_survives_parsing_has_its_type(form):
    for text, value in TYPED.items():
        assert with_types(on_host(form, {"a": text})) == with_types({"a": value})
        assert on_host(form, {"a": f'"{text}"'}) == {"a": text}


def any_value(random, form, texts, depth=0):
    """The text of a value, in the syntax that the three formats have for a single line."""
    kind = random.choice(["map", "list", "literal", "literal", "string"][2 * (depth > 2) :])
    if kind == "literal":
        return random.choice([*filter(None, LITERALS[form]), *TYPED])
    if kind == "string":
        return json.dumps(random.choice(texts))
    items = [any_value(random, form, texts, depth + 1) for _ in range(random.randrange(4))]
    if kind == "list":
        return f"[{', '.join(items)}]"
    sign = " =" if form == "toml" else ":"
    return "{" + ", ".join(f'"n{at}"{sign} {item}' for at, item in enumerate(items)) + "}"


@pytest.mark.parametrize("quotes", [None, "keep"])
@pytest.mark.parametrize("form", LITERALS)
def test_any_imported_file_comes_back_with_its_data(form, quotes):
    texts = [*TEXTS, *TYPED, "!!plain 007", "!!plain", '"!!plain"', '"007"'] if quotes else TEXTS
    layout = {"yaml": "a: {}\nb: {}\nempty:\n", "json": '{{"a": {}, "b": {}}}', "toml": "a = {}\nb = {}\n"}
    for seed in range(200):
        random = Random(seed)
        text = layout[form].format(any_value(random, form, texts), any_value(random, form, texts))
        arrived = on_host(form, imported(form, text, quotes), **({"quotes": quotes} if quotes else {}))
        assert with_types(arrived) == with_types(LOADERS[form](text)), seed


def test_only_a_file_with_types_shows_the_record_of_a_type():
    keys = imported("yaml", "version: 1.10\nempty:\nday: 2026-01-02\n")
    assert on_host("yaml", keys) == {"version": 1.1, "empty": None, "day": date(2026, 1, 2)}
    texts = {"version": "1.10", "empty": "", "day": "2026-01-02"}
    for form in ("env", "ini", "properties"):
        assert on_host(form, keys) == texts
    view = view_of(resource_of("files", {}), {f"/{key}": value for key, value in keys.items()})
    assert {key: view.getv(f"/{key}") for key in keys} == texts


class Host:
    """A resource with one file of the plugin, without a store."""

    def __init__(self, folder: Path, form: str, settings: str = 'mapping = "nested"') -> None:
        self.form, self.file = form, folder / f"app.{form}"
        resource = (
            f'[resource]\nprefix = "/app"\nkeys = ["/"]\n[[template]]\nsrc = "files:{form}.j2"\n'
            f'dest = "{self.file}"\n[plugins.files]\n{settings}\n'
        )
        write_tree(folder, {"agent.toml": f'state_dir = "{folder}/state"\n', "conf.d/app.toml": resource})
        self.config = agent_file.load(f"{folder}/agent.toml")

    def apply(self, keys):
        """Return the error of a pass; "" if there is none."""
        snapshot = snapshot_with(NO_KEYS, {f"/app/{key}": value.encode() for key, value in keys.items()})
        try:
            applier_of(self.config).run(self.config.resources[0], snapshot)
        except RenderError as error:
            return str(error)
        return ""

    def data(self):
        return LOADERS[self.form](self.file.read_text())


DATA = {"rate": 1, "plain": ["a", "b", "c"], "rows": [["a", "b"], ["c"], [{"tags": ["d", "e"]}]]}
KEYS = imported("json", json.dumps(DATA))


def without(*deleted):
    return {key: value for key, value in KEYS.items() if key not in deleted}


@pytest.mark.parametrize("settings", ['mapping = "nested"', 'mapping = "json"\nlists = true'])
@pytest.mark.parametrize("form", LITERALS)
def test_a_gap_in_a_list_is_refused(tmp_path, form, settings):
    host = Host(tmp_path, form, settings)
    assert not host.apply(KEYS)
    for deleted, reason in (
        (["plain/0"], "/app/plain has no item 0"),
        (["plain/1"], "/app/plain has no item 1"),
        (["plain/0", "plain/1"], "/app/plain has no item 0"),
        (["rows/0/0"], "/app/rows/0 has no item 0"),
        (["rows/1/0"], "/app/rows has no item 1"),
        (["rows/2/0/tags/0"], "/app/rows/2/0/tags has no item 0"),
    ):
        assert reason in host.apply(without(*deleted)) and host.data() == DATA
    assert "/app/plain has no item 3" in host.apply(KEYS | {"plain/70": "z"})


@pytest.mark.parametrize("form", LITERALS)
def test_a_list_can_shrink_from_its_end(tmp_path, form):
    host, all_items = Host(tmp_path, form), ("plain/0", "plain/1", "plain/2")
    for keys, expected in (
        (KEYS, ["a", "b", "c"]),
        (without("plain/2"), ["a", "b"]),
        (without(*all_items) | {"plain": "[]"}, []),
        (KEYS, ["a", "b", "c"]),
        (without(*all_items), None),
    ):
        assert not host.apply(keys) and host.data().get("plain") == expected


def test_a_map_with_numbers_as_names_stays_a_map(tmp_path):
    host = Host(tmp_path, "json")
    for names in (["1", "2", "404"], ["2", "404"]):
        assert not host.apply({f"pages/{name}": "x" for name in names})
        assert host.data() == {"pages": dict.fromkeys(names, "x")}


@pytest.mark.parametrize("form", READERS)
@pytest.mark.parametrize("mapping", ["nested", "json"])
def test_excluded_keys_are_in_no_format(form, mapping):
    resource = resource_of("files", {"mapping": mapping, "section": "main", "exclude": ["/databases"]})
    view = view_of(resource, {"/databases/main": "hidden", "/databases_max": "shown"})
    text = functions_of("files", resource)[f"tree_{form}"](view)
    assert "shown" in text and "hidden" not in text
