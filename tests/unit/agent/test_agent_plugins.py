"""Plugins: each is loaded and called in isolation, and each hook has the error policy of its docstring."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Any

import pytest

from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import ConfigError, RenderError
from etcd_agent.hooks.loader import BLOCKED, BROKEN, LOADED, PluginSet
from etcd_agent.hooks.specs import Adapted, AgentSpecs, hookimpl
from etcd_agent.model.results import Applied, Event, FileState, RenderedFile, Snapshot, Staged
from etcd_agent.model.settings import PluginsConfig, Resource
from etcd_agent.model.syntax import PluginTemplates
from tests.unit.agent.support import configure

GOOD = """
from etcd_agent import hookimpl
@hookimpl
def agent_event(event):
    pass
"""
RESOURCE = Resource("web", "web.toml", "", ("/web",), ())
EVENT = Event("applied", "web", 1)


def load(folder: Path, **options: Any) -> PluginSet:
    return PluginSet(PluginsConfig(str(folder), **options))


def states(plugins: PluginSet) -> dict[str, str]:
    return {record.name: record.state for record in plugins.records if record.source != "built-in"}


@pytest.fixture(autouse=True)
def no_entry_points(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("importlib.metadata.entry_points", lambda group: [])


def test_a_broken_file_disables_only_itself(tmp_path: Path) -> None:
    (tmp_path / "a_good.py").write_text(GOOD)
    (tmp_path / "b_syntax.py").write_text("def (")
    (tmp_path / "c_raises.py").write_text("1 / 0")
    (tmp_path / "d_unknown.py").write_text(GOOD.replace("agent_event", "agent_evnt"))
    (tmp_path / "e_wrong_argument.py").write_text(GOOD.replace("(event)", "(evnt)"))
    (tmp_path / "f_no_hook.py").write_text("x = 1")
    (tmp_path / "g_api.py").write_text(GOOD + 'AGENT_API = ">=2,<3"')
    (tmp_path / "h_exits.py").write_text("import nothing_like_that")
    (tmp_path / "_private.py").write_text("1 / 0")
    (tmp_path / "z_good.py").write_text(GOOD + 'AGENT_API = ">=1,<2"')
    plugins = load(tmp_path)
    assert states(plugins) == {
        "a_good": LOADED,
        "b_syntax": BROKEN,
        "c_raises": BROKEN,
        "d_unknown": BROKEN,
        "e_wrong_argument": BROKEN,
        "f_no_hook": BROKEN,
        "g_api": BROKEN,
        "h_exits": BROKEN,
        "z_good": LOADED,
    }
    reasons = {record.name: record.reason for record in plugins.records}
    assert "ZeroDivisionError" in reasons["c_raises"]
    assert "unknown hook 'agent_evnt'" in reasons["d_unknown"]
    assert "evnt" in reasons["e_wrong_argument"]
    assert "it implements no hook" in reasons["f_no_hook"]
    assert "it needs hook API >=2,<3, this agent has 1.3" in reasons["g_api"]
    plugins.notify("agent_event", event=EVENT)
    assert [record.calls for record in plugins.records if record.state == LOADED] == [1, 1]


VETO = GOOD.replace("agent_event(event)", "agent_validate(resource)")


@pytest.mark.parametrize(
    ("text", "mode", "is_refused"),
    [
        ("import nothing_like_that" + VETO, 0o644, True),
        (VETO + "def (", 0o644, True),
        (VETO + 'AGENT_API = ">=2,<3"', 0o644, True),
        (VETO.replace("(resource)", "(nothing)"), 0o644, True),
        (VETO.replace("validate", "health") + "1 / 0", 0o644, True),
        (VETO + "@hookimpl\ndef agent_register_templates(): 1 / 0", 0o644, True),
        (VETO, 0o666, True),
        ("from nothing_like_that import *", 0o644, True),
        ("import nothing_like_that" + GOOD, 0o644, False),
        (GOOD + "@hookimpl\ndef agent_register_templates(): 1 / 0", 0o644, False),
    ],
)
def test_nothing_is_applied_without_a_plugin_that_could_veto(
    tmp_path: Path, text: str, mode: int, is_refused: bool
) -> None:
    config = configure(tmp_path)
    path = tmp_path / "plugins.d/guard.py"
    path.parent.mkdir(mode=0o755)
    path.write_text(text)
    path.chmod(mode)
    refusal = pytest.raises(ConfigError, match=r"plugin guard \(.*guard.py\) is broken: .*plugins.disable")
    with refusal if is_refused else nullcontext():
        applier_of(config)
    applier_of(replace(config, plugins=replace(config.plugins, disable=("guard",))))


@pytest.mark.parametrize(("module", "is_refused"), [("absent", True), ("etcd_agent_plugins.absent", False)])
def test_a_package_that_cannot_be_imported_could_veto(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, module: str, is_refused: bool
) -> None:
    monkeypatch.setattr("importlib.metadata.entry_points", lambda group: [EntryPoint("x", module, group)])
    with pytest.raises(ConfigError, match="plugin x ") if is_refused else nullcontext():
        load(tmp_path).require_vetoes()


def test_strict_ends_the_start(tmp_path: Path) -> None:
    (tmp_path / "bad.py").write_text("1 / 0")
    with pytest.raises(ConfigError, match=r"plugin bad is broken: ZeroDivisionError.*\(plugins.strict\)"):
        load(tmp_path, strict=True)


def test_a_disabled_plugin_is_not_imported(tmp_path: Path) -> None:
    (tmp_path / "x.py").write_text(f"open({str(tmp_path / 'ran')!r}, 'w')\n" + GOOD)
    plugins = load(tmp_path, disable=("x",))
    assert states(plugins) == {"x": BLOCKED}
    assert not (tmp_path / "ran").exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_that_others_could_change_are_refused(tmp_path: Path) -> None:
    (tmp_path / "ok.py").write_text(GOOD)
    for name, change in (("group", 0o664), ("world", 0o646)):
        (tmp_path / f"{name}.py").write_text(GOOD)
        (tmp_path / f"{name}.py").chmod(change)
    (tmp_path / "owner.py").write_text(GOOD)
    os.chown(tmp_path / "owner.py", 12345, 0)
    plugins = load(tmp_path)
    assert states(plugins) == {"group": BROKEN, "ok": LOADED, "owner": BROKEN, "world": BROKEN}
    reasons = {record.name: record.reason for record in plugins.records}
    assert "writable by group or others (mode 0664)" in reasons["group"]
    assert "belongs to uid 12345" in reasons["owner"]
    tmp_path.chmod(0o777)
    assert set(states(load(tmp_path)).values()) == {BROKEN}


def test_two_plugins_with_the_same_name(tmp_path: Path) -> None:
    (tmp_path / "x.py").write_text(GOOD)

    class Builtin:
        @hookimpl
        def agent_event(self, event: Event) -> None: ...

    plugins = PluginSet(PluginsConfig(str(tmp_path)), [("x", Builtin())])
    assert [(record.state, record.reason) for record in plugins.records] == [
        (LOADED, ""),
        (BROKEN, "another plugin has this name"),
    ]


class Raising:
    """Raises in every hook."""

    @hookimpl
    def agent_register_templates(self) -> None:
        raise RuntimeError("no")

    @hookimpl
    def agent_register_functions(self) -> None:
        raise RuntimeError("no")

    @hookimpl
    def agent_check_settings(self) -> None:
        raise RuntimeError("no")

    @hookimpl
    def agent_validate(self) -> None:
        raise RuntimeError("no")

    @hookimpl
    def agent_reload(self) -> None:
        raise RuntimeError("no")

    @hookimpl
    def agent_health(self) -> None:
        raise RuntimeError("no")

    @hookimpl
    def agent_event(self) -> None:
        raise RuntimeError("no")


class Answering:
    """Answers every hook."""

    def __init__(self) -> None:
        self.events = 0

    @hookimpl
    def agent_register_templates(self, register: Any) -> None:
        register("answering", "/templates")

    @hookimpl
    def agent_register_functions(self, register: Any) -> None:
        register("answer", lambda view: 42)

    @hookimpl
    def agent_check_settings(self) -> None: ...

    @hookimpl
    def agent_validate(self) -> None: ...

    @hookimpl
    def agent_reload(self) -> str:
        return "done"

    @hookimpl
    def agent_health(self) -> None: ...

    @hookimpl
    def agent_event(self) -> None:
        self.events += 1


@pytest.fixture(params=["raising first", "raising last"])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[PluginSet, Answering]]:
    answering = Answering()
    both = [("raising", Raising()), ("answering", answering)]
    if request.param == "raising last":
        both.reverse()
    yield PluginSet(PluginsConfig(str(tmp_path)), both), answering


def test_agent_register_templates_leaves_out_the_plugin_that_raises(
    pair: tuple[PluginSet, Answering],
) -> None:
    plugins, _ = pair
    assert plugins.templates() == {"answering": PluginTemplates("/templates")}
    assert "raising" not in plugins.names()


def test_agent_register_functions_leaves_out_the_plugin_that_raises(
    pair: tuple[PluginSet, Answering],
) -> None:
    plugins, _ = pair
    assert list(plugins.functions(RESOURCE)) == ["answer"]
    assert "raising" not in plugins.names()
    (refusal,) = plugins.veto("agent_validate", resource=RESOURCE, staged=None, snapshot=None)
    assert "plugin raising (built-in) is broken" in str(refusal), "no change passes without its checks"


def test_agent_check_settings_fails_closed(pair: tuple[PluginSet, Answering]) -> None:
    plugins, _ = pair
    with pytest.raises(
        ConfigError, match=r"web.toml: plugin raising failed in agent_check_settings: RuntimeError: no"
    ):
        plugins.check_settings(RESOURCE)


def test_agent_adapt_passes_the_files_through_each_plugin_and_fails_closed(tmp_path: Path) -> None:
    class Appending:
        def __init__(self, dest: str) -> None:
            self.dest = dest

        @hookimpl
        def agent_adapt(self, files: dict[str, bytes], previous: dict[str, bytes]) -> Adapted:
            return Adapted({self.dest: files["/a"] + previous["/a"]}, ("late",))

    def adapted(*dests: str) -> Any:
        each = [(f"p{number}", Appending(dest)) for number, dest in enumerate(dests)]
        return PluginSet(PluginsConfig(str(tmp_path)), each).adapt(RESOURCE, files, disk)

    files = (RenderedFile("/a", b"new", 0o600), RenderedFile("/b", b"b"))
    disk = {"/a": FileState(b" old", 0o600, 0, 0), "/b": None}
    assert adapted("/a", "/a") == ((RenderedFile("/a", b"new old old", 0o600), files[1]), ("late", "late"))
    with pytest.raises(RenderError, match=r"plugin p0 failed in agent_adapt: .*/other: expected bytes for a"):
        adapted("/other")


def test_agent_validate_fails_closed(pair: tuple[PluginSet, Answering]) -> None:
    plugins, _ = pair
    found = plugins.veto(
        "agent_validate", resource=RESOURCE, staged=Staged("/", ()), snapshot=Snapshot(1, 1, {})
    )
    (problem,) = found
    assert re.fullmatch(
        r".* in agent_validate: RuntimeError: no \(plugin raising, /.*\.py:\d+\)", str(problem)
    )


def test_agent_reload_takes_the_first_answer_and_its_error(pair: tuple[PluginSet, Answering]) -> None:
    plugins, _ = pair
    first = plugins.records[-1].name  # pluggy calls the plugin that was registered last first
    if first == "answering":
        assert plugins.provide("agent_reload", resource=RESOURCE, applied=Applied(1, (), ())) == "done"
    else:
        with pytest.raises(RuntimeError):
            plugins.provide("agent_reload", resource=RESOURCE, applied=Applied(1, (), ()))


def test_agent_observe_gives_all_answers_and_hides_no_error() -> None:
    class Observing:
        def __init__(self, answer: object) -> None:
            self.answer = answer

        @hookimpl
        def agent_observe(self) -> object:
            if isinstance(self.answer, Exception):
                raise self.answer
            return self.answer

    def observed(*answers: object) -> list[object]:
        each = [(f"plugin{number}", Observing(answer)) for number, answer in enumerate(answers)]
        plugins = PluginSet(PluginsConfig("/none"), each)
        return plugins.gather("agent_observe", resource=RESOURCE, applied=Applied(1, (), ()))

    assert sorted(observed("a", None, "b")) == ["a", "b"]
    with pytest.raises(OSError, match="hidden"):
        observed("a", OSError("hidden"))


def test_agent_health_fails_closed(pair: tuple[PluginSet, Answering]) -> None:
    plugins, _ = pair
    assert len(plugins.veto("agent_health", resource=RESOURCE, applied=Applied(1, (), ()))) == 1


def test_agent_adopt_is_answered_by_the_plugin_that_can(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_adopt(resource)")
    (tmp_path / "able.py").write_text(source.replace("pass", "return resource.name"))
    (tmp_path / "other.py").write_text(source)
    assert load(tmp_path).provide("agent_adopt", resource=RESOURCE, keys=None, generated=()) == "web"


def test_agent_access_gathers_all_answers_and_hides_no_exception(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_access(files)")
    for name, body in (("a", "return 'a'"), ("b", "pass"), ("c", "return files['/c']")):
        (tmp_path / f"{name}.py").write_text(source.replace("pass", body))
    plugins = load(tmp_path)
    answers = plugins.gather("agent_access", resource=RESOURCE, files={"/c": b"c"}, removed=())
    assert set(answers) == {"a", b"c"}
    with pytest.raises(KeyError):
        plugins.gather("agent_access", resource=RESOURCE, files={}, removed=())


def test_agent_targets_are_those_of_all_plugins(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_targets(files)")
    for name, body in (("a", "return ['a']"), ("b", "pass"), ("c", "return list(files)")):
        (tmp_path / f"{name}.py").write_text(source.replace("pass", body))
    found = load(tmp_path).gather("agent_targets", resource=RESOURCE, files={"/c": b""}, snapshot=None)
    assert sorted(found) == ["/c", "a"]


def test_agent_urgent_keys_are_those_of_all_plugins(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_urgent_keys(resource)")
    for name, body in (("a", "return ['/a']"), ("b", "pass"), ("c", "return list(resource.keys)")):
        (tmp_path / f"{name}.py").write_text(source.replace("pass", body))
    assert sorted(load(tmp_path).gather("agent_urgent_keys", resource=RESOURCE, keys=None)) == ["/a", "/web"]


def test_agent_parts_are_those_of_all_plugins(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_parts(resource)")
    for name, body in (("a", "return ['a']"), ("b", "pass")):
        (tmp_path / f"{name}.py").write_text(source.replace("pass", body))
    assert load(tmp_path).gather("agent_parts", resource=RESOURCE) == ["a"]


def test_agent_restore_takes_the_first_answer(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_restore(saved, present)")
    for name, body in (("a", "pass"), ("b", "return saved + present")):
        (tmp_path / f"{name}.py").write_text(source.replace("pass", body))
    arguments = {"resource": RESOURCE, "dest": "/a", "saved": b"1", "present": b"2"}
    assert load(tmp_path).provide("agent_restore", **arguments) == b"12"


def test_agent_attach_is_answered_by_the_plugin_whose_service_reads_the_file(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_attach(resource)")
    (tmp_path / "able.py").write_text(source.replace("pass", "return resource.name"))
    (tmp_path / "other.py").write_text(source)
    assert load(tmp_path).provide("agent_attach", resource=RESOURCE) == "web"


def test_agent_sites_is_answered_by_the_plugin_of_the_web_server(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_sites(removed)")
    (tmp_path / "able.py").write_text(source.replace("pass", "return removed"))
    (tmp_path / "other.py").write_text(source)
    assert load(tmp_path).provide("agent_sites", resource=RESOURCE, files={}, removed=["/a"]) == ["/a"]


def test_agent_conflicts_takes_an_exception_for_a_refusal(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_conflicts(dest)")
    for name, body in (("a", "pass"), ("b", "return [dest]"), ("c", "raise ValueError")):
        (tmp_path / f"{name}.py").write_text(source.replace("pass", body))
    arguments = {"resource": RESOURCE, "dest": "/a", "rendered": b"", "present": b"", "snapshot": None}
    assert len(load(tmp_path).veto("agent_conflicts", **arguments)) == 2


def test_agent_probe_hides_no_exception(tmp_path: Path) -> None:
    source = GOOD.replace("agent_event(event)", "agent_probe(targets)")
    (tmp_path / "a.py").write_text(source.replace("pass", "return [targets[0]]"))
    plugins = load(tmp_path)
    assert plugins.gather("agent_probe", resource=RESOURCE, targets=["a"]) == ["a"]
    with pytest.raises(IndexError):
        plugins.gather("agent_probe", resource=RESOURCE, targets=[])


def test_agent_event_reaches_the_others(pair: tuple[PluginSet, Answering]) -> None:
    plugins, answering = pair
    plugins.notify("agent_event", event=EVENT)
    assert answering.events == 1
    record = next(record for record in plugins.records if record.name == "raising")
    assert (record.calls, record.errors, record.last_error) == (1, 1, "agent_event: RuntimeError: no")


def test_every_hook_has_a_test_here_and_names_its_kind() -> None:
    hooks = [name for name in vars(AgentSpecs) if name.startswith("agent_")]
    here = Path(__file__).read_text()
    for hook in hooks:
        assert f"def test_{hook}_" in here, hook
        docstring = getattr(AgentSpecs, hook).__doc__
        assert any(
            f"*{policy}.*" in docstring
            for policy in ("Collection", "Veto", "Provider", "Observation", "Notification")
        )


def test_an_attached_plugin_that_is_missing(tmp_path: Path) -> None:
    resource = Resource("web", "web.toml", "", ("/web",), (), plugins={"ngnix": {}})
    with pytest.raises(ConfigError, match=r"web.toml: plugins.ngnix: there is no such plugin"):
        load(tmp_path).check_settings(resource)


def test_the_nginx_plugin_is_found_by_its_entry_point(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.undo()
    plugins = load(tmp_path / "none")
    (record,) = [record for record in plugins.records if record.name == "nginx"]
    assert (record.state, record.reason) == (LOADED, "")
    assert "agent_validate" in record.hooks
