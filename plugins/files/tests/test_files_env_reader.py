"""A secret that only a shell and systemd read correctly is written only if one of them reads the file."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent import RenderError
from etcd_agent.errors import public_part
from tests.unit.agent.support import Service, load_config, make_applier, snapshot

TOKEN = "n3w $ecret'#"
LINE = 'API_TOKEN="n3w \\$ecret\'#"\n'
TEMPLATES = ['src = "files:env.j2"', """contents = '{{ tree_env("/api") | replace("TOK", "API_TOK") }}'"""]
READS_IT = "EnvironmentFiles=/etc/other (ignore_errors=yes)\nEnvironmentFiles=DEST (ignore_errors=no)"


class Host:
    """A host with an environment file. ``units`` has what systemctl shows of each unit that is restarted."""

    def __init__(
        self, folder: Path, units: dict[str, str], template: str = TEMPLATES[0], settings: str = ""
    ) -> None:
        self.folder, self.file, self.revision = folder, folder / "app.env", 1
        systemctl = folder / "systemctl"
        systemctl.write_text(f'#!/bin/sh\nfor unit; do :; done\n[ "$1" != show ] || cat "{folder}/$unit"\n')
        systemctl.chmod(0o755)
        for unit, shown in units.items():
            self.show(unit, shown)
        command = f"{systemctl} try-restart {' '.join(units)}" if units else "true"
        text = f'[resource]\nkeys = ["/"]\n[[template]]\n{template}\ndest = "{self.file}"\nmode = "0600"\n'
        text += f'sensitive = true\n[reload]\ncmd = "{command}"\n[plugins.files]\n{settings}\n'
        config = load_config(folder, {"app": text}, {})
        self.applier, (self.resource,) = make_applier(config, Service())[0], config.resources

    def show(self, unit: str, shown: str) -> None:
        shown = shown.replace("DEST", str(self.file))
        (self.folder / unit).write_text(f"LoadState=loaded\nActiveState=inactive\n{shown}\n")

    def put(self, token: str, *, force: bool = False) -> str:
        """Apply the token, and return the warnings."""
        self.revision += 1
        outcome = self.applier.run(self.resource, snapshot({"/api/token": token}, self.revision), force=force)
        return "\n".join(outcome.findings.warnings)


@pytest.mark.parametrize("template", TEMPLATES)
@pytest.mark.parametrize(
    "units",
    [
        {},
        {"app.service": ""},
        {"app.service": "EnvironmentFiles=DEST.local (ignore_errors=no)"},
        {"app.service": READS_IT, "worker.service": ""},
    ],
)
def test_it_is_refused_if_the_reader_is_not_known(
    tmp_path: Path, units: dict[str, str], template: str
) -> None:
    host = Host(tmp_path, units, template)
    host.put("old")
    for token in (TOKEN, "a\\`b", "first\n$econd"):
        with pytest.raises(RenderError) as refusal:
            host.put(token)
        assert 'env_reader = "shell"' in public_part(str(refusal.value)) and token not in str(refusal.value)
    assert host.file.read_text().endswith("API_TOKEN=old\n")
    assert "dotenv" in host.put(TOKEN, force=True) and host.file.read_text().endswith(LINE)


@pytest.mark.parametrize("template", TEMPLATES)
def test_it_is_written_once_the_unit_has_the_file(tmp_path: Path, template: str) -> None:
    host = Host(tmp_path, {"app.service": ""}, template)
    with pytest.raises(RenderError, match="EnvironmentFile="):
        host.put(TOKEN)
    host.show("app.service", READS_IT)
    assert not host.put(TOKEN) and host.file.read_text().endswith(LINE)


def test_it_is_written_for_a_shell(tmp_path: Path) -> None:
    host = Host(tmp_path, {}, settings='env_reader = "shell"')
    assert not host.put(TOKEN) and host.file.read_text().endswith(LINE)


@pytest.mark.parametrize("token", ["pa$$word", "it's", "a\\b"])
def test_a_secret_that_dotenv_reads_needs_no_reader(tmp_path: Path, token: str) -> None:
    template = """contents = '{{ tree_env() }}OWN="echo \\$HOME"'"""
    assert not Host(tmp_path, {}, template).put(token)
