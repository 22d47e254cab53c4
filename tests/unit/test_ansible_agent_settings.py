"""The agent.toml that the Ansible role writes. Booted machines run the role itself."""

from __future__ import annotations

import json
import os
import re
import tomllib
from pathlib import Path

import jinja2
import pytest
import yaml

TEMPLATE = Path(__file__).parents[2] / "packaging/ansible/etcd_py/templates/agent.toml.j2"


def written(settings, *, setup=True):
    environment = jinja2.Environment(trim_blocks=True, undefined=jinja2.StrictUndefined)
    environment.filters |= {
        "bool": bool,
        "to_json": json.dumps,
        "regex_replace": lambda text, pattern, replacement: re.sub(pattern, replacement, text),
    }
    text = environment.from_string(TEMPLATE.read_text()).render(
        _member_addresses=["10.0.0.1"],
        _metrics_address="127.0.0.1",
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


@pytest.mark.parametrize("has_own_ca", [False, True])
def test_a_new_cluster_gets_users_and_one_with_its_own_ca_stays_as_it_is(tmp_path, has_own_ca):
    if has_own_ca:
        (tmp_path / "ca.key").touch()
    environment = jinja2.Environment()
    environment.tests["file"] = os.path.isfile
    default = yaml.safe_load((TEMPLATE.parents[1] / "defaults/main.yml").read_text())["etcd_py_setup"]
    assert environment.from_string(default).render(etcd_py_pki_dir=tmp_path) == str(not has_own_ca)
