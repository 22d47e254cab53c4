"""``init`` and the samples, without a store."""

from __future__ import annotations

import json
import re
import tomllib
from contextlib import nullcontext
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent.adopt import place
from etcd_agent.cli import terminal
from etcd_agent.cli.samples import samples
from etcd_agent.config import agent_file
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.errors import ConfigError
from tests.unit.agent.command import run
from tests.unit.agent.live import MemoryStore
from tests.unit.agent.support import ROOT, write_tree

PACKAGED = (ROOT / "packaging/rpm/agent.toml").read_text()


def files_in(folder: Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def init_in(folder: Path, *options: str, answers: str = "") -> tuple[int, str, str]:
    return run("--config", f"{folder}/agent.toml", "init", "--no-plan", *options, answers=answers)


@pytest.mark.parametrize("name", samples())
def test_a_sample_loads_and_renders_its_example_keys(tmp_path: Path, name: str) -> None:
    sample = samples()[name]
    template = (ROOT / "etcd_agent/samples/app.conf.j2.sample").read_text()
    write_tree(
        tmp_path,
        {
            "agent.toml": f'state_dir = "{tmp_path}/state"\n',
            f"conf.d/{name}.toml": sample.text,
            "templates/app.conf.j2": template,
            "keys.json": json.dumps(sample.examples),
        },
    )
    config = ("--config", f"{tmp_path}/agent.toml")
    status, output, error = run(*config, "render", name, "--mock-data", f"{tmp_path}/keys.json")
    assert (status, error) == (0, "")
    assert sample.examples and output.count("\n") > 1


def test_every_plugin_with_templates_has_a_sample() -> None:
    attached = {name for each in samples().values() for name in tomllib.loads(each.text).get("plugins", ())}
    shipped = {each.name for each in entry_points(group="etcd_py_agent")}
    assert attached == {name for name in shipped if (ROOT / "plugins" / name / "templates").is_dir()}


def test_the_packaged_agent_gets_a_drop_in_and_keeps_its_comments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_file, "DEFAULT_PATH", f"{tmp_path}/agent.toml")
    monkeypatch.setattr(place, "_UNITS", f"{tmp_path}/units")
    monkeypatch.setattr("etcd_agent.systemd.drop_in.TEMPORARY", (f"{tmp_path}/ca.crt",))
    monkeypatch.chdir(tmp_path)
    write_tree(tmp_path, {"agent.toml": PACKAGED, "ca.crt": "", "a.crt": "", "a.key": ""})
    (tmp_path / "a.key").chmod(0o600)
    options = "--store https://a:1,https://b:1 --cacert ca.crt --cert a.crt --key a.key --report --group web"
    command = ["init", "--no-plan", "--plugin", "nginx", "--target", '50% "x"/a.conf', *options.split()]
    status, output, error = run(*command)
    assert status == 0 and "systemctl restart etcd-py-agent\n" in output
    assert error == f"warning: etcd-py-agent.service cannot see {tmp_path}/ca.crt: move it to /etc or /srv\n"
    config = agent_file.load(f"{tmp_path}/agent.toml")
    assert config.nodes == ("https://a:1", "https://b:1")
    assert config.credentials.client_key == f"{tmp_path}/a.key"
    assert config.report.enabled and config.rollout.group == "web"
    assert config.resources[0].templates[0].dest == f'{tmp_path}/50% "x"/a.conf'
    written = files_in(tmp_path)
    assert written["agent.toml"].count("\n") == PACKAGED.count("\n")
    drop_in = written["units/etcd-py-agent.service.d/nginx.conf"]
    assert drop_in.endswith(f'[Service]\nReadWritePaths="-{tmp_path}/50%% \\"x\\""\n')
    assert run(*command)[1].count("unchanged") == 3 and files_in(tmp_path) == written


def test_questions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    status, _, error = init_in(tmp_path)
    assert status == 2 and "expected --plugin" in error
    monkeypatch.setattr(terminal, "is_interactive", lambda: True)
    answers = ["10.0.0.1:2379", "flies", "files", f"{tmp_path}/out/a.yaml", "shop", "/shop", "shop.service"]
    answers.append("http://127.0.0.1:1/healthz")
    status, output, error = init_in(tmp_path, answers="\n".join(answers) + "\n")
    assert status == 0 and "did you mean 'files'?" in output + error
    assert "/shop/port=8080" in output
    config = agent_file.load(f"{tmp_path}/agent.toml")
    (resource,) = config.resources
    assert (config.nodes, config.state_dir) == (("http://10.0.0.1:2379",), f"{tmp_path}/state")
    assert (resource.prefix, resource.reload.unit) == ("/shop", "shop.service")
    assert resource.templates[0].src == "files:yaml.j2"
    assert resource.health.http == "http://127.0.0.1:1/healthz"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--plugin none --prefix /other", "app.toml exists and differs"),
        ("--plugin files --store b:1", "is already written by"),
        ("--plugin files --listen 0.0.0.0:1", "expected a loopback address"),
    ],
)
def test_an_error_leaves_all_files_as_they_were(tmp_path: Path, options: str, message: str) -> None:
    target = ("--target", f"{tmp_path}/a.conf")
    assert init_in(tmp_path, "--plugin", "none", *target)[0] == 0
    before = files_in(tmp_path)
    status, _, error = init_in(tmp_path, *options.split(), *target)
    assert status == 1 and message in error and error.count("\n") == 1
    assert files_in(tmp_path) == before
    assert init_in(tmp_path, "--plugin", "none", "--prefix", "/other", "--force", *target)[0] == 0


@pytest.mark.parametrize(
    "options", ["systemd --target {}/db.service.d/a.conf", "environment --target {}/db --reload db.service"]
)
def test_the_unit_of_the_plugin_systemd(tmp_path: Path, options: str) -> None:
    assert init_in(tmp_path, "--plugin", *options.format(tmp_path).split())[0] == 0
    (resource,) = agent_file.load(f"{tmp_path}/agent.toml").resources
    assert resource.plugins["systemd"]["unit"] == "db.service" and not resource.reload.configured


def test_the_drop_in_permits_the_check_of_keepalived(tmp_path: Path) -> None:
    assert init_in(tmp_path, "--plugin", "keepalived", "--target", f"{tmp_path}/k.conf")[0] == 0
    drop_in = files_in(tmp_path)["etcd-py-agent.service.d/keepalived.conf"]
    assert drop_in.endswith("\nRestrictAddressFamilies=AF_NETLINK\n")


def warning_of_init(
    folder: Path, monkeypatch: pytest.MonkeyPatch, target: str, values: dict[str, str]
) -> str:
    """Run ``init --plugin files`` on a store with these keys below /app. Returns its standard error."""
    store = MemoryStore()
    store.put({f"/app/{name}": value for name, value in values.items()})
    monkeypatch.setattr("etcd_agent.cli.init.store_of", lambda config: nullcontext(store))
    monkeypatch.setattr("etcd_agent.operations.previews.declared_secrets", lambda store: None)
    options = ("--plugin", "files", "--target", f"{folder}/{target}")
    return run("--config", f"{folder}/agent.toml", "init", *options)[2]


@pytest.mark.parametrize(
    ("target", "named"),
    [
        ("a.json", "hosts map ports"),
        ("a.toml", "hosts map ports"),
        ("a.yaml", "hosts map ports"),
        ("a.env", ""),
    ],
)
def test_the_keys_that_the_mapping_json_reads_differently_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str, named: str
) -> None:
    values = {"hosts": '["a"]', "map": '{"a": 1}', "ports/0": "1", "version": "1.10", "country": "NO"}
    values |= {"zip": "089", "empty": "", "port": "80", "tls": "true", "name": "shop", "id": '"7"'}
    error = warning_of_init(tmp_path, monkeypatch, target, values)
    assert re.findall(r"/app/(\w+)", error) == named.split()
    assert ('set mapping = "json"' in error) is bool(named)


@pytest.mark.parametrize(("value", "is_advised"), [('"no"', True), ("80", False)])
def test_the_mapping_json_is_advised_if_only_it_gives_a_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value: str, is_advised: bool
) -> None:
    error = warning_of_init(tmp_path, monkeypatch, "a.json", {"a": value})
    assert ('set mapping = "json"' in error) is is_advised


def test_dns_replaces_the_nodes(tmp_path: Path) -> None:
    assert (
        init_in(tmp_path, "--plugin", "none", "--target", f"{tmp_path}/a", "--srv-domain", "a.test")[0] == 0
    )
    config = agent_file.load(f"{tmp_path}/agent.toml")
    assert config.nodes == () and config.srv is not None and config.srv.domain == "a.test"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('[t]\na = [\n  "x",\n]  # why\n', "[t]\na = true  # why\n"),
        ("t = { a = 1 }\n", "t = { a = true }\n"),
        ("[ t ]\n  'a' = 1\n", "[ t ]\n  'a' = true\n"),
        ("#a = 1\n#[t]\n#a = 2\n", "#a = 1\n[t]\na = true\n"),
        ("[t]\nb = 1\n\n# Of u.\n#[u]\n#a = 2\n", "[t]\nb = 1\na = true\n\n# Of u.\n#[u]\n#a = 2\n"),
    ],
)
def test_a_setting_is_changed_however_it_is_written(before: str, after: str) -> None:
    assert with_settings(before, {"t.a": True}, "f.toml") == after


LINES = ["a = 1", "#a = 2", "b = [", '"x"]', "[t]", "#[t]", "[u]", "t = 1", "t.a = 1", "# note", "", " a = 3"]


@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.sampled_from(LINES), max_size=6),
    st.sampled_from(["a", "b", "t.a"]),
    st.text(max_size=4) | st.just(True),
)
def test_a_setting_changes_nothing_else(lines: list[str], name: str, value: Any) -> None:
    text = "\n".join(lines)
    try:
        changed = tomllib.loads(with_settings(text, {name: value}, "f.toml"))
    except ConfigError as error:
        assert "with an editor" in str(error)
        return
    wanted = tomllib.loads(text)
    (wanted.setdefault("t", {}) if name == "t.a" else wanted)[name[-1]] = value
    assert changed == wanted


@pytest.mark.parametrize(
    ("present", "expected"), [("", True), ("[rollout]\npause_templates = false\n", False)]
)
def test_a_group_pauses_templates_unless_the_file_says_otherwise(
    tmp_path: Path, present: str, expected: bool
) -> None:
    path = tmp_path / "agent.toml"
    path.write_text(present)
    options = ("--plugin", "files", "--target", f"{tmp_path}/a.json", "--group", "web", "--no-plan")
    assert run("--config", str(path), "init", *options)[0] == 0
    assert agent_file.load(str(path)).rollout.pause_templates is expected


def test_the_commands_that_prepare_a_service_are_printed_only_for_their_folder() -> None:
    sample = samples()["haproxy"]
    assert "-f /etc/haproxy/conf.d" in "\n".join(sample.preparation(sample.target))
    assert [line[0] for line in sample.preparation("/srv/a.cfg")] == ["#"]


@pytest.mark.parametrize(
    ("target", "checked"),
    [
        ("/etc/haproxy/conf.d/etcd-py-agent.cfg", "/etc/haproxy/conf.d"),
        ("/srv/haproxy.d/a.cfg", "/srv/haproxy.d"),
        ("/srv/haproxy.d/a.conf", "/srv/haproxy.d/a.conf"),
        ("/etc/haproxy/a.cfg", "/etc/haproxy/a.cfg"),
    ],
)
def test_haproxy_is_checked_with_the_folder_that_it_loads(target: str, checked: str) -> None:
    resource = tomllib.loads(samples()["haproxy"].adapted("/haproxy", target).text)
    assert resource["plugins"]["haproxy"]["conf"] == ["/etc/haproxy/haproxy.cfg", checked]


@pytest.mark.parametrize(
    ("target", "source"),
    [
        ("/a/.env", "files:env.j2"),
        ("/a/.env.production", "files:env.j2"),
        ("/a/.env.json", "files:json.j2"),
        ("/etc/sysconfig/shop", "files:env.j2"),
        ("/a/b.YML", "files:yaml.j2"),
        ("/a/b.toml.local", "files:toml.j2"),
        ("/a/database.yml", "database:rails.yml.j2"),
        ("/a/application-prod.properties", "database:spring.properties.j2"),
        ("/a/db.json", "database:json.j2"),
        ("/a/b.yml", "prometheus:file_sd.yml.j2"),
    ],
)
def test_the_name_of_the_target_chooses_the_format(target: str, source: str) -> None:
    assert samples()[source.partition(":")[0]].adapted("/a", target).templates[0]["src"] == source


@pytest.mark.parametrize(
    "options",
    [
        "zones --target {}/unbound.conf.d/a.conf",
        "zones --target {}/a.conf --reload named",
        "hosts --target {}/dnsmasq.d/a.conf",
        "nginx --target {}/a.conf --reload haproxy.service",
        "environment --target {}/a.service.d/a.conf",
    ],
)
def test_a_file_for_another_service_is_refused(tmp_path: Path, options: str) -> None:
    status, _, error = init_in(tmp_path, "--plugin", *options.format(tmp_path).split())
    assert status == 2 and "cannot read" in error and not files_in(tmp_path)


@pytest.mark.parametrize(
    ("options", "step"),
    [
        ("environment --target {}/a --reload no-such-unit", "EnvironmentFile=-{}/a"),
        ("files --target {}/a.xml", "files:json.j2"),
        ("rsyslog --target {}/a.conf", "must include {}/a.conf"),
    ],
)
def test_the_next_steps_say_what_the_target_needs(tmp_path: Path, options: str, step: str) -> None:
    status, output, _ = init_in(tmp_path, "--plugin", *options.format(tmp_path).split())
    assert status == 0 and step.format(tmp_path) in output.partition("Next:")[2]


def test_a_unit_is_restarted_if_a_reload_would_not_read_the_file() -> None:
    for name in ("rsyslog", "zones"):
        resource = tomllib.loads(samples()[name].with_unit("a", "a.toml"))
        assert resource["plugins"][name]["unit"] == "a.service" and "reload" not in resource
    for name in ("files", "database"):
        resource = tomllib.loads(samples()[name].adapted("/a", "/a/.env").with_unit("a.service", "a.toml"))
        assert resource["reload"] == {"unit": "a.service", "action": "restart"}


def test_the_example_key_for_my_cnf_is_a_mysql_database() -> None:
    (value,) = samples()["database"].adapted("/a", "/a/my.cnf").examples.values()
    assert json.loads(value)["engine"] == "mysql"


@pytest.mark.parametrize("plugin", ["files", "database", "environment", "systemd", "none"])
def test_an_application_is_offered_a_health_check(tmp_path: Path, plugin: str) -> None:
    target = tmp_path / ("shop.service.d/a.conf" if plugin == "systemd" else "shop.env")
    options = f"--plugin {plugin} --name shop --reload shop --target {target}"
    status, output, _ = init_in(tmp_path, *options.split())
    path = tmp_path / "conf.d/shop.toml"
    assert status == 0 and f"[health] in {path}" in output
    path.write_text(path.read_text().replace("#[health]\n#", "[health]\n"))
    assert tomllib.loads(path.read_text())["health"].keys() == {"http"}
    assert agent_file.load(f"{tmp_path}/agent.toml").resources[0].health.http


@pytest.mark.parametrize(("target", "verb"), [("a.env", "try-restart"), ("a.json", "try-reload-or-restart")])
def test_no_unit_is_dropped(tmp_path: Path, target: str, verb: str) -> None:
    options = f"--target {tmp_path / target} --reload web --reload worker".split()
    assert init_in(tmp_path, "--plugin", "environment", *options)[0] == 1
    assert init_in(tmp_path, "--plugin", "files", *options)[0] == 0
    (resource,) = agent_file.load(f"{tmp_path}/agent.toml").resources
    assert (resource.reload.cmd, resource.reload.unit) == (f"systemctl {verb} web worker", None)
