"""A plugin with checks that cannot be imported, under each value of ``plugins.strict``."""

from __future__ import annotations

import pytest

from etcd_agent.errors import CheckError, ConfigError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import APPLIED
from tests.unit.agent.support import Host, configure, write_tree

TOLERANT = "[plugins]\nstrict = false"


def config_of(folder, head, extra=""):
    write_tree(folder, {"plugins.d/ldap.py": "import missing_package\ndef agent_validate(): ..."})
    return configure(folder, extra, head)


def test_an_explicit_false_tolerates_a_plugin_that_no_resource_attaches(tmp_path, caplog):
    config = config_of(tmp_path, TOLERANT)
    PluginSet(config.plugins).require_vetoes()
    assert Host(tmp_path, config).apply("one") == APPLIED
    assert "plugin ldap is broken" in caplog.text


@pytest.mark.parametrize(("head", "extra"), [("", ""), (TOLERANT, "[plugins.ldap]")])
def test_otherwise_nothing_is_applied_without_its_checks(tmp_path, head, extra):
    with pytest.raises((ConfigError, CheckError), match="missing_package"):
        Host(tmp_path, config_of(tmp_path, head, extra)).apply("one")
    assert not (tmp_path / "a.conf").exists()
