"""A setting in the folder of a service is no instance: for plugins, templates and `etcd-pyctl service`."""

import pytest

from etcd_agent import Adapted, RenderError, hookimpl
from etcd_agent.apply.preview import Change, preview_of
from etcd_agent.model.omissions import collected
from etcd_agent.store.keyspace import Entry, Snapshot, View
from etcd_agent.templates.consul import READERS
from etcd_client._tools.secrets import Secrets
from etcd_ctl.data import services
from tests.plugin_support import plugin_module, resource_of
from tests.unit.agent.support import load_config, make_applier, snapshot
from tests.unit.client.fakes import A, FakeTransport, fake_client, kv, ok

SETTING, INSTANCE = "/services/web/database", "/services/web/one"
VALUES = {
    SETTING: '{"host": "10.0.0.9", "port": 5432, "user": "shop"}',
    INSTANCE: '{"host": "10.0.0.1", "port": 80, "zone": "eu"}',
}


def view():
    entries = {key: Entry(value.encode(), 1) for key, value in VALUES.items()}
    return View(resource_of("nginx", {"services": "/services"}), Snapshot(1, 1, entries))


def test_the_plugins_leave_it_out():
    with collected() as warnings:
        found = plugin_module("common.registered").Instances(view(), "nginx").of("", "web")
    assert list(found) == ["one"]
    assert [warning.startswith(f"key {SETTING} is left out") for warning in warnings] == [True]


def test_a_template_leaves_it_out():
    with collected() as warnings:
        found = READERS["service"](view(), "web")
    assert [instance.Node for instance in found] == ["one"]
    assert [warning.startswith(f"key {SETTING} is left out") for warning in warnings] == [True]


def test_the_command_lists_it_as_no_registration():
    stored = [kv(SETTING, VALUES[SETTING], 2), kv(INSTANCE, VALUES[INSTANCE], 2)]
    listing = services._read(fake_client(FakeTransport(a=[ok(kvs=stored)]), A), "web")
    assert [instance.state for instance in listing.instances] == ["not a registration", "serving"]


def test_a_plan_masks_a_declared_secret_in_a_warning(tmp_path):
    class Plugin:
        @hookimpl
        def agent_adapt(self):
            return Adapted({}, warnings=("cannot use hunter2hunter2",))

    resource = f'[resource]\nkeys = ["/app"]\n[[template]]\ncontents = "x"\ndest = "{tmp_path}/out"\n'
    config = load_config(tmp_path, {"app": resource}, {})
    applier, _ = make_applier(config, Plugin())
    keys = snapshot({"/app/token": "hunter2hunter2"})
    declared = Secrets({"/app/token": ()})
    found = preview_of(applier, config.resources[0], lambda _: keys, Change(), declared=declared)
    assert found.plan.warnings == ("cannot use ***",)


@pytest.mark.parametrize(
    "value",
    ["30", "", '{"retries": 3}', '{"addr": "db:6379"}', "postgres://u:p@db/x"],
)
def test_a_plain_setting_does_not_freeze_a_template(value):
    def instances(*, has_lease):
        entries = {INSTANCE: Entry(b"10.0.0.1:80", 1), SETTING: Entry(value.encode(), 1, has_lease)}
        return READERS["service"](View(resource_of("nginx", {}), Snapshot(1, 1, entries)), "web")

    with collected() as warnings:
        assert [instance.Node for instance in instances(has_lease=False)] == ["one"]
    assert warnings == [f'key {SETTING} is left out: expected {{"Addr": "HOST:PORT"}}']
    with pytest.raises(RenderError, match=SETTING):
        instances(has_lease=True)


def test_templates_and_plugins_read_a_value_without_the_record_of_its_quotes():
    values = {INSTANCE: b'!!str "$ecret_pw"', SETTING: b'!!str "no placeholder"'}
    view = View(
        resource_of("nginx", {}), Snapshot(1, 1, {key: Entry(each, 1) for key, each in values.items()})
    )
    assert [view.getv(INSTANCE), view.getv(SETTING)] == ["$ecret_pw", '!!str "no placeholder"']
    assert view.get_bytes(INSTANCE) == values[INSTANCE]


@pytest.mark.parametrize("value", ["postgres://u:p@db:5432", "http://10.0.0.2:8080", "team web: 3"])
def test_a_setting_that_ends_like_a_port_is_no_instance(value):
    entries = {INSTANCE: Entry(b"10.0.0.1:80", 1), SETTING: Entry(value.encode(), 1)}
    with collected() as warnings:
        found = READERS["service"](View(resource_of("nginx", {}), Snapshot(1, 1, entries)), "web")
    assert ([instance.Node for instance in found], len(warnings)) == (["one"], 1)
