"""A resource without any key replaces someone else's file only if its templates work from their defaults."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_agent.errors import GuardError
from etcd_agent.model.results import APPLIED
from etcd_agent.model.settings import AgentConfig
from etcd_agent.render.renderer import Renderer
from tests.unit.agent.support import Host, load_config, snapshot

DEFAULT = "workers = {{ getv('/workers', '4') }}"


def config_of(folder: Path, text: str, more: str = "", head: str = "") -> AgentConfig:
    (folder / "a.conf").write_text("stock")
    template = f'[[template]]\nsrc = "a.j2"\ndest = "{folder}/a.conf"\n'
    resource = f'[resource]\nprefix = "/app"\nkeys = ["/"]\n{template}{more}'
    return load_config(folder, {"app": resource}, {"a.j2": text, "part.j2": DEFAULT}, head)


@pytest.mark.parametrize(
    "text",
    [
        DEFAULT,
        "workers = {{ getv('/workers') if exists('/workers') else 4 }}",
        "{% for name in ['workers'] %}{{ name }} = {{ getv('/' ~ name, '') or 4 }}{% endfor %}",
        "{% include 'part.j2' %}",
        "workers = 4{% if exists('/pool') %}{{ ls('/pool') }}{% endif %}",
        "workers = 4",
    ],
)
def test_a_template_of_defaults_replaces_the_stock_file(tmp_path: Path, text: str) -> None:
    host = Host(tmp_path, config_of(tmp_path, text))
    assert host.applier.plan(host.resource, snapshot({})).changed  # the apply then uses the cache
    outcome = host.applier.run(host.resource, snapshot({}))
    assert (outcome.kind, host.text) == (APPLIED, "workers = 4")
    (warning,) = outcome.findings.warnings
    assert "no key below /app" in warning
    # The status shows the warnings of the last pass.
    assert host.applier.run(host.resource, snapshot({})).findings.warnings == (warning,)
    assert not host.applier.plan(replace(host.resource, allow_no_keys=True), snapshot({})).warnings
    assert not host.applier.run(host.resource, snapshot({"/app/workers": "5"})).findings.warnings


def test_a_file_of_confd_works_from_its_defaults(tmp_path: Path) -> None:
    (tmp_path / "a.conf").write_text("stock")
    resource = f'[template]\nsrc = "a.j2"\ndest = "{tmp_path}/a.conf"\nkeys = ["/workers"]\n'
    host = Host(tmp_path, load_config(tmp_path, {"app": resource}, {"a.j2": DEFAULT}))
    assert (host.applier.run(host.resource, snapshot({})).kind, host.text) == (APPLIED, "workers = 4")


@pytest.mark.parametrize(
    "call", ["ls('/s')", "lsdir('/s')", "gets('/s/*')", "getvs('/s/*')", "tree('/s')", "getv('/s')"]
)
def test_a_template_that_lacks_keys_leaves_the_file(tmp_path: Path, call: str) -> None:
    lenient = "[safety]\nerror_on_missing_key = false"
    host = Host(tmp_path, config_of(tmp_path, f"{DEFAULT} {{{{ {call} }}}}", head=lenient))
    for _ in range(2):
        with pytest.raises(GuardError, match=r"no key below /app.*allow_no_keys"):
            host.applier.run(host.resource, snapshot({}))
    assert host.text == "stock"
    allowed = host.applier.plan(replace(host.resource, allow_no_keys=True), snapshot({}))
    assert allowed.changed and not allowed.warnings


@pytest.mark.parametrize(
    "template",
    [
        "contents = \"servers: {{ ls('/s') }}\"\ndest = 'FOLDER/new.conf'",
        "contents = 'x'\nfor_each = '/s/*'\ndest = 'FOLDER/{{ item.name }}.site'",
    ],
)
def test_one_template_that_lacks_keys_protects_the_files_of_all(tmp_path: Path, template: str) -> None:
    more = "[[template]]\n" + template.replace("FOLDER", str(tmp_path))
    host = Host(tmp_path, config_of(tmp_path, DEFAULT, more))
    with pytest.raises(GuardError):
        host.applier.run(host.resource, snapshot({}))


@pytest.mark.parametrize(
    ("function", "needs_keys"),
    [
        (lambda view: view.getv("/workers", "4"), False),
        (lambda view: view.keys(), True),
        (lambda view: [layer.keys() for layer in view.layers()], True),
    ],
)
def test_the_function_of_a_plugin_counts_by_what_it_reads(tmp_path: Path, function, needs_keys: bool) -> None:
    config = config_of(tmp_path, "{{ read() }}")
    (file,) = Renderer(config.template_dir).render(config.resources[0], snapshot({}), {"read": function})
    assert file.needs_keys is needs_keys
