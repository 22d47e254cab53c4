"""The protections that a host has without any setting, and the settings of 0.7.0 that stated them."""

from __future__ import annotations

import click
import pytest

from etcd_agent.cli.main import cli
from tests.unit.agent.command import run
from tests.unit.agent.support import load_config

OWN_FORM = '[resource]\nkeys = ["/a"]\n[[template]]\ncontents = "a"\ndest = "/srv/a"\n'
CONFD_FORM = '[template]\nkeys = ["/a"]\nsrc = "a"\ndest = "/srv/a"\n'
GROUP = '[rollout]\ngroup = "web"\n'


@pytest.mark.parametrize("form", [OWN_FORM, CONFD_FORM], ids=["own", "confd"])
@pytest.mark.parametrize("table", ["", "[probe]", "[probe]\ncompare = true", '[probe]\ntimeout = "1s"'])
def test_each_resource_is_probed_and_compared(tmp_path, form, table):
    assert load_config(tmp_path, {"app": form + table}, {}).resources[0].probe.compare


@pytest.mark.parametrize("form", [OWN_FORM, CONFD_FORM], ids=["own", "confd"])
def test_one_setting_turns_the_probe_off(tmp_path, form):
    assert load_config(tmp_path, {"app": f"{form}[probe]\nenabled = false"}, {}).resources[0].probe is None


@pytest.mark.parametrize(
    ("line", "pauses"), [("", True), ("pause_templates = true", True), ("pause_templates = false", False)]
)
def test_templates_respect_pauses(tmp_path, line, pauses):
    config = load_config(tmp_path, {"app": OWN_FORM}, {}, GROUP + line)
    assert config.resources[0].rollout.pause_templates is pauses


@pytest.mark.parametrize(
    ("file", "lines", "group"),
    [
        ("agent.login/password", "", "web"),
        ("agent.login/password", "answer_plans = false", ""),
        ("agent.login/password", "[plan]\nenabled = false", ""),
        ("own/password", "", ""),
        ("own/password", "answer_plans = true", "web"),
    ],
)
def test_an_invited_host_answers_the_plans_of_its_group(tmp_path, file, lines, group):
    (tmp_path / file).parent.mkdir()
    (tmp_path / file).touch(0o600)
    head = f'username = "agent-web1"\npassword_file = "{tmp_path / file}"\n{GROUP}{lines}'
    assert load_config(tmp_path, {}, {}, head).plan.group == group


def commands_below(group, words=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        yield (*words, name), command
        if isinstance(command, click.Group):
            yield from commands_below(command, (*words, name))


def test_each_command_takes_the_common_options_after_its_name():
    common = {flag for option in cli.params for flag in option.opts} - {"--version"}
    for words, command in commands_below(cli):
        assert common <= {flag for option in command.params for flag in option.opts}, words


def test_adopt_reads_the_file_that_is_named_after_it(tmp_path):
    (tmp_path / "agent.toml").write_text("nodez = []\n")
    status, _, said = run("adopt", "folder", str(tmp_path), "--config", str(tmp_path / "agent.toml"))
    assert status == 1 and "nodez" in said
