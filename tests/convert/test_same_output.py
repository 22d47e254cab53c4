"""A converted configuration renders the same bytes as confd and consul-template do."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from etcd_agent.convert.calls import CONFD
from etcd_agent.convert.translator import translate
from tests.convert import originals
from tests.convert.support import convert, output_of, rendered


@pytest.mark.parametrize("program", originals.PROGRAMS)
def test_the_translation_renders_what_was_recorded(program: str, tmp_path: Path) -> None:
    given = originals.cases(program)
    if program == "confd":
        assert len(given.templates) >= 60
        originals.write_confd(tmp_path / "old", given.templates)
    else:
        originals.write_consul_template(tmp_path / "old", given.templates)
    result = convert(program, tmp_path / "old", tmp_path / "new")
    assert result.exit_code == 0, result.output
    assert rendered(tmp_path / "new", given) == originals.recorded(program)


def test_random_templates_render_what_was_recorded() -> None:
    outputs = originals.recorded("confd-random")
    for name, source in originals.random_cases().templates.items():
        translation = translate(source, CONFD)
        assert output_of(translation.text, {}) == outputs[name], f"{name}: {source!r}\n{translation.text!r}"


def test_the_records_are_those_of_the_installed_programs(tmp_path: Path) -> None:
    names = [name for name in originals.RECORDS if shutil.which(name.removesuffix("-random"))]
    if not names:
        pytest.skip("neither confd nor consul-template is in PATH")
    for name in names:
        outputs, record = originals.RECORDS[name](tmp_path / name), originals.recorded(name)
        assert outputs == {template: record[template] for template in outputs}
