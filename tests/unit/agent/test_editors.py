"""The JSON Schemas agree with the loader, and the shells get their completions."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from jsonschema import Draft7Validator

from etcd_agent.cli.samples import samples
from etcd_agent.config import json_schema
from etcd_agent.config import toml_table as tables
from etcd_agent.errors import ConfigError
from tests import markdown
from tests.unit.agent.command import run
from tests.unit.agent.support import ROOT, load_config

RESOURCE = '[resource]\nkeys = ["/a"]\n[[template]]\nsrc = "a"\ndest = "/a"\n'


@cache
def validator(kind: str) -> Draft7Validator:
    status, output, _ = run("schema", f"{kind}.toml")
    assert status == 0
    return Draft7Validator(json.loads(output))


def examples() -> Iterator[tuple[str, str, str]]:
    """Kind, origin and text of the configuration files in the repository."""
    yield "agent", "the package", (ROOT / "packaging/rpm/agent.toml").read_text()
    for name, sample in samples().items():
        yield "resource", name, sample.text
    for path in (
        *ROOT.glob("plugins/*/README.md"),
        ROOT / "docs/reference/agent-settings.md",
        *(ROOT / f"docs/how-to/{name}.md" for name in ("application", "environments", "services")),
    ):
        for block in markdown.blocks(path.read_text()):
            if block.language == "toml":
                kinds = {"[service]": "service", "[template]": "resource", "# agent.toml": "agent"}
                yield from (
                    (kind, str(path), block.text) for mark, kind in kinds.items() if mark in block.text
                )


@pytest.mark.parametrize("kind", json_schema.FILES)
def test_the_schema_is_valid_and_accepts_all_examples(kind: str) -> None:
    Draft7Validator.check_schema(validator(kind).schema)
    found = [(origin, tomllib.loads(text)) for each, origin, text in examples() if each == kind]
    assert found and [origin for origin, data in found if not validator(kind).is_valid(data)] == []


def test_the_samples_name_their_schema() -> None:
    assert {sample.text.partition("\n")[0] for sample in samples().values()} == {
        "#:schema /usr/share/etcd-py-agent/schemas/resource.json"
    }


@pytest.mark.parametrize(
    ("kind", "text", "valid"),
    [
        ("agent", 'backend = "etcd"\ninterval = 5\n[plugins.config.unknown]\na = 1', True),
        ("agent", '[backend.retry]\nbackoff = "1m30s"', True),
        ("agent", 'node = ["a:1"]', False),
        ("agent", 'interval = "often"', False),
        ("agent", 'log_level = "loud"', False),
        ("agent", "[safety]\nbackups = 0", False),
        ("resource", '[template]\nsrc = "a"\ndest = "/a"\nkeys = ["/a"]\nreload_cmd = "true"', True),
        ("resource", RESOURCE + 'reload_cmd = "true"', False),
        ("resource", RESOURCE + "mode = 644", False),
        ("resource", RESOURCE.replace('dest = "/a"', ""), False),
        ("service", '[service]\naddress = "a:1"\n[check]\nrise = 1', True),
        ("service", "[check]\nrise = 1", False),
    ],
)
def test_schema_and_loader_agree(tmp_path: Path, kind: str, text: str, valid: bool) -> None:
    (tmp_path / "a.toml").write_text(text)
    try:
        loaded = bool(json_schema.FILES[kind][1](f"{tmp_path}/a.toml"))
    except ConfigError:
        loaded = False
    assert (loaded, validator(kind).is_valid(tomllib.loads(text))) == (valid, valid)


@pytest.mark.parametrize(
    ("settings", "valid"),
    [('unit = "a.service"\nsettle = "2s"', True), ('setle = "2s"', False), ("verify = 1", False)],
)
def test_the_settings_of_a_plugin(settings: str, valid: bool) -> None:
    assert validator("resource").is_valid(tomllib.loads(f"{RESOURCE}[plugins.systemd]\n{settings}")) == valid
    assert validator("agent").is_valid(tomllib.loads(f"[plugins.config.systemd]\n{settings}")) == valid


def test_a_required_key_is_required_again_after_a_recording() -> None:
    table = tables.Table({}, path="a.toml")
    with tables.recording():
        table.require("a", tables.string)
    with pytest.raises(ConfigError, match="a is missing"):
        table.require("a", tables.string)


def test_a_schema_by_the_path_of_a_file() -> None:
    assert (
        json.loads(run("schema", "/etc/etcd-py-agent/conf.d/agent.toml")[1]) == validator("resource").schema
    )
    status, _, error = run("schema", "nginx.toml")
    assert status == 2 and "expected one of agent.toml, resource.toml, service.toml" in error


@pytest.mark.parametrize(
    ("line", "offered"),
    [("rollb", ["rollback"]), ("plan w", ["web"]), ("explain /", ["/a"]), ("init --plugin ng", ["nginx"])],
)
def test_completion(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, offered: list[str]) -> None:
    assert "_ETCD_PY_AGENT_COMPLETE=bash_complete" in run("completion", "bash")[1]
    load_config(tmp_path, {"web": RESOURCE}, {})
    words = f"etcd-py-agent --config {tmp_path}/agent.toml {line}"
    monkeypatch.setenv("_ETCD_PY_AGENT_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", words)
    monkeypatch.setenv("COMP_CWORD", str(words.count(" ")))
    assert run()[1].split() == [f"plain,{word}" for word in offered]
