"""The agent.toml that the Ansible role writes. Booted machines run the role itself."""

from __future__ import annotations

import json
import re
import tomllib
from pathlib import Path

import jinja2
import pytest

TEMPLATE = Path(__file__).parents[2] / "packaging/ansible/etcd_py/templates/agent.toml.j2"


def written(settings, *, setup=True, version="0.6.0.post20270101000000"):
    environment = jinja2.Environment(trim_blocks=True, undefined=jinja2.StrictUndefined)
    environment.filters |= {
        "bool": bool,
        "to_json": json.dumps,
        "regex_replace": lambda text, pattern, replacement: re.sub(pattern, replacement, text),
    }
    text = environment.from_string(TEMPLATE.read_text()).render(
        _member_addresses=["10.0.0.1"],
        _metrics_address="127.0.0.1",
        _agent_version={"stdout": f"etcd-py-agent, version {version}"},
        inventory_hostname="web1",
        etcd_py_setup=setup,
        etcd_py_agent_group="web",
        etcd_py_agent_labels={},
        etcd_py_agent_settings=settings,
    )
    return tomllib.loads(text)


@pytest.mark.parametrize(
    ("settings", "answers"),
    [
        ("", True),
        ("[plan]\nprefix = '/plans'\n", True),
        ("[rollout]\ngroup = 'web'\n", True),
        ("interval = 5\n[rollout]\ngroup = 'web'", True),
        ("rollout.answer_plans = false", False),
        ("[rollout]\ngroup = 'web'\nanswer_plans = false\n", False),
    ],
)
def test_an_invited_host_answers_plans_unless_its_settings_forbid_it(settings, answers):
    rollout = written(settings)["rollout"]
    assert (rollout["group"], rollout["answer_plans"]) == ("web", answers)


def test_a_host_with_certificates_gets_only_the_given_settings():
    assert written("[rollout]\ngroup = 'web'\n", setup=False)["rollout"] == {"group": "web"}


@pytest.mark.parametrize("settings", ["", "[rollout]\ngroup = 'web'\n"])
@pytest.mark.parametrize(("version", "is_known"), [("0.4.0.post1", False), ("0.5.0", True), ("0.10.1", True)])
def test_a_host_gets_only_settings_that_its_agent_knows(settings, version, is_known):
    assert ("answer_plans" in written(settings, version=version)["rollout"]) == is_known
