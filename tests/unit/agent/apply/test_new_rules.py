"""An upgrade alone changes no file, and a new rule stops neither a failover nor a way back."""

import json
import os

import pytest

from etcd_agent import Problem, RenderError, hookimpl, refuse_change
from etcd_agent.config import agent_file
from etcd_agent.errors import AgentError
from etcd_agent.fleet.report import document_of
from etcd_agent.model.results import Entry, ResourceStatus, Snapshot
from etcd_ctl.cluster import findings
from etcd_ctl.cluster.observed import Agent, Cluster
from tests.unit.agent.support import Service, load_config, make_applier

RESOURCE = """
[resource]
prefix = "/app"
keys = ["/value", "/leader", "/beat"]
{settings}
[[template]]
src = "a.j2"
dest = "{folder}/a.conf"
sensitive = {sensitive}
[health]
retries = 0
"""
TEMPLATE = '{{ form(getv("/value")) }} {{ getv("/leader") }}\n'


class Plugin(Service):
    """A service, and a function whose rules differ between releases."""

    form = staticmethod(lambda value: f"old {value}")
    objection = None

    @hookimpl
    def agent_register_functions(self, register):
        register("form", lambda view, value: self.form(value))

    @hookimpl
    def agent_validate(self, staged):
        return self.objection


def rewriting(value):
    return f"new {value}"


def refusing(value):
    if value.startswith("weak"):
        refuse_change("the value is weak")
    return f"new {value}"


def failing(value):
    raise RenderError("the value is unknown")


class Host:
    """A host whose files were written by a release that records none."""

    def __init__(self, folder, settings="", head="", sensitive="false"):
        self.folder, self.plugin, self.revision, self.entries = folder, Plugin(), 1, {}
        resource = RESOURCE.format(folder=folder, settings=settings, sensitive=sensitive)
        load_config(folder, {"app": resource}, {"a.j2": TEMPLATE}, head)
        for path in ("conf.d/app.toml", "templates/a.j2"):
            os.utime(folder / path, (1, 1))  # The applier's clock stands at 1000.
        self.restart()
        self.put(value="weak", leader="a", beat="1")
        self.run()

    def restart(self):
        config = agent_file.load(str(self.folder / "agent.toml"))
        self.applier, self.resource = make_applier(config, self.plugin)[0], config.resources[0]

    def upgrade(self, form, **fields):
        path = self.folder / "state/resources/app/service.json"
        stored = {n: v for n, v in json.loads(path.read_text()).items() if n not in ("release", "inherited")}
        path.write_text(json.dumps(stored | fields))
        self.plugin.form, self.plugin.reloads = form, 0
        self.restart()
        return self

    def put(self, **values):
        self.revision += 1
        for name, value in values.items():
            self.entries[f"/app/{name}"] = Entry(value.encode(), self.revision, leased=name != "value")
        return self

    @property
    def keys(self):
        return Snapshot(7, self.revision, dict(self.entries))

    def run(self, **options):
        return self.applier.run(self.resource, self.keys, **options)

    @property
    def seen(self):
        """The file, the number of reloads since the upgrade, and the code in the report."""
        protection = self.applier.protections.of(self.resource)
        report = document_of(ResourceStatus("app", protection=protection), sensitive=True)
        return (self.folder / "a.conf").read_text(), self.plugin.reloads, report.get("next_change")


@pytest.mark.parametrize("fields", [{}, {"release": "0.0.1"}])
@pytest.mark.parametrize(("form", "code"), [(rewriting, "rewrites"), (refusing, "refused")])
def test_files_stay_until_the_resource_changes(tmp_path, form, code, fields):
    host = Host(tmp_path).upgrade(form, **fields)
    events = [
        lambda: host.put(beat="while the agent was down"),
        lambda: None,
        lambda: host.put(beat="later"),
        host.restart,
        lambda: host.put(value="weak", leader="a"),
        (tmp_path / "templates/a.j2").touch,
        host.restart,
    ]
    for event in events:
        event()
        outcome = host.run()
        assert (outcome.kind, outcome.revision) == ("unchanged", host.revision)
        assert "the next change will" in outcome.findings.warnings[0]
        assert host.seen == ("old weak a\n", 0, code)
    host.put(value="strong").run()
    assert host.seen == ("new strong a\n", 1, None)


def test_an_error_of_the_rendering_is_only_reported(tmp_path):
    host = Host(tmp_path).upgrade(failing)
    assert "the value is unknown" in host.put(beat="1").run().findings.warnings[0]
    assert host.seen == ("old weak a\n", 0, "refused")
    with pytest.raises(RenderError):
        host.put(value="other").run()


def test_a_new_check_is_only_reported(tmp_path):
    host = Host(tmp_path).upgrade(Plugin.form, checked_by="the checks of the other release")
    host.plugin.objection = Problem("not like this")
    assert "not like this" in host.run().findings.warnings[0]
    assert host.seen == ("old weak a\n", 0, "refused")


def test_a_release_that_renders_the_same_reports_nothing(tmp_path):
    host = Host(tmp_path).upgrade(Plugin.form)
    assert host.run().findings.warnings == ()
    assert host.seen == ("old weak a\n", 0, None)
    host.plugin.form = failing
    with pytest.raises(RenderError):
        host.run()


@pytest.mark.parametrize("is_seen", [False, True])
@pytest.mark.parametrize("change", ["key", "template", "resource file", "damage", "force", "failover"])
def test_a_change_takes_the_new_rendering(tmp_path, change, is_seen):
    host = Host(tmp_path).upgrade(rewriting)
    if is_seen:
        host.run()
    path, text = {
        "template": ("templates/a.j2", "{# edited #}"),
        "resource file": ("conf.d/app.toml", '[rollout]\nurgent = ["/beat"]\n'),
        "damage": ("a.conf", "by hand"),
    }.get(change, ("unread", ""))
    with (tmp_path / path).open("a") as file:
        file.write(text)
    host.put(**{"key": {"value": "other"}, "failover": {"leader": "b"}}.get(change, {})).restart()
    assert host.run(force=change == "force").kind == "applied"
    assert host.seen[0].startswith("new ")


def test_what_a_template_reads_outside_the_keys_is_still_followed(tmp_path):
    host = Host(tmp_path).upgrade(rewriting)
    host.run()
    host.plugin.form = lambda value: f"new {value} at another address"
    assert host.run().kind == "applied"


def test_an_edited_file_that_is_not_repaired_stays(tmp_path):
    host = Host(tmp_path, 'drift = "report"').upgrade(rewriting)
    (tmp_path / "a.conf").write_text("by hand")
    assert host.run().kind == "drifted"
    assert host.seen == ("by hand", 0, "rewrites")


def test_files_stay_until_the_next_trigger(tmp_path):
    host = Host(tmp_path, 'trigger = "/beat"').upgrade(rewriting)
    host.run()
    assert host.seen == ("old weak a\n", 0, "rewrites")
    host.put(beat="1").run()
    assert host.seen == ("new weak a\n", 1, None)


def test_render_reports_a_refusal(tmp_path):
    host = Host(tmp_path).upgrade(refusing)
    with pytest.raises(RenderError, match="the value is weak"):
        host.applier.render(host.resource, host.keys, is_strict=True)


def test_files_stay_without_saved_values(tmp_path):
    host = Host(tmp_path, head="[safety]\nsensitive_backups = false", sensitive="true").upgrade(refusing)
    host.run()
    host.put(beat="2").restart()
    host.run()
    assert host.seen == ("old weak a\n", 0, "refused")
    host.put(leader="b").restart()
    host.run()
    assert host.seen == ("new weak b\n", 1, "refused")


def test_a_refusal_stops_an_ordinary_change_but_no_failover(tmp_path):
    host = Host(tmp_path).upgrade(refusing)
    host.put(leader="b").run()
    host.restart()
    assert host.run().kind == "unchanged"
    assert host.seen == ("new weak b\n", 1, "refused")
    with pytest.raises(RenderError, match="the value is weak"):
        host.put(value="weaker").run()
    with pytest.raises(AgentError, match="the value is weak"):
        host.put(leader="c").run()
    assert host.seen[:2] == ("new weak c\n", 2)


def test_a_new_refusal_stops_its_own_write_although_no_file_changes(tmp_path):
    def same_text(value):
        if value.startswith("typo"):
            refuse_change("the value has a typo")
        return "same"

    host = Host(tmp_path).upgrade(same_text)
    host.put(value="good").run()
    with pytest.raises(RenderError, match="the value has a typo"):
        host.put(value="typo").run()
    host.run(force=True)
    assert host.put(value="typo again").run().kind == "unchanged"
    assert host.seen == ("same a\n", 2, "refused")


def test_a_refusal_stops_first_files(tmp_path, monkeypatch):
    monkeypatch.setattr(Plugin, "form", staticmethod(refusing))
    with pytest.raises(RenderError, match="the value is weak"):
        Host(tmp_path)
    assert not (tmp_path / "a.conf").exists()


def test_a_rollback_keeps_the_files_of_the_other_release(tmp_path):
    host = Host(tmp_path).upgrade(refusing)
    host.run()
    assert host.put(value="SICK").run().kind == "rolled_back"
    reloads = host.plugin.reloads
    host.restart()
    host.run()
    host.put(value="weak").run()
    assert host.seen == ("old weak a\n", reloads, "refused")


def test_a_refusal_stops_no_rollback_by_hand(tmp_path):
    host = Host(tmp_path).upgrade(refusing)
    host.put(value="strong").run()
    host.put(leader="b").run()
    host.applier.roll_back(host.resource, None, host.keys)
    assert host.seen[0] == "new weak b\n"


def test_doctor_lists_what_the_next_change_will_bring():
    agents = {"a": Agent(True, next_changes=[("db", "refused"), ("web", "rewrites")]), "b": Agent(True)}
    refused, rewritten = findings.notices(Cluster([], 0, agents=agents))
    assert "the next change of db on a will be refused" in refused
    assert "the next change of web on a will also bring" in rewritten
