"""``upgrade`` and ``downgrade`` on the agent's files. Booted machines run them with real releases."""

import random
import re
import shlex
import tomllib

import pytest

from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_agent.upgrade.back import BESIDE_CONFD, NEWER_SETTINGS, RELEASES
from etcd_agent.upgrade.forward import with_optional_paths
from tests import markdown
from tests.limits import expiring
from tests.unit.agent.command import run
from tests.unit.agent.support import write_tree
from tests.upgrade.__main__ import RELEASES as COMMITS
from tools.surface import programs

PLAIN = '# mine\n[resource]\nkeys = ["/app"]\n[[template]]\ncontents = "x"\ndest = "FOLDER/app"\n'
SHARING = """[resource]
keys = ["/db"]
[[template]]
src = "database:env.j2"
dest = "FOLDER/.env"
sensitive = true
mode = "0600"
[plugins.database]
"""
NO_STORE = f'nodes = ["http://127.0.0.1:1"]\nbackend.request_timeout = "{expiring(0.05)}s"\n'
JOINED = 'username = "agent-a"\npassword_file = "FOLDER/agent.login/password"\n[rollout]\ngroup = "web"\n'


class Host:
    def __init__(self, folder, agent="", **resources):
        self.folder = folder
        texts = {f"conf.d/{name}.toml": text for name, text in resources.items()}
        texts["agent.toml"] = f'state_dir = "FOLDER/state"\n{NO_STORE}{agent}'
        texts["agent.login/password"] = "secret"
        write_tree(folder, {name: text.replace("FOLDER", str(folder)) for name, text in texts.items()})
        for name in texts:
            (folder / name).chmod(0o600)

    def run(self, line):
        status, *output = run("--config", str(self.folder / "agent.toml"), *line.split())
        return status, "".join(output)

    def files(self):
        return {path.name: (path.read_text(), path.stat().st_mode) for path in self.folder.rglob("*.toml*")}

    def settings(self, name):
        return tomllib.loads(self.files()[f"{name}.toml"][0])


def test_an_upgrade_shows_its_plan_and_adds_only_what_is_missing(tmp_path):
    confd = '[template]\nkeys = ["/c"]\ncontents = "x"\ndest = "FOLDER/c"\n'
    host = Host(tmp_path, JOINED, app=PLAIN, volatile=PLAIN.replace("FOLDER", "/run/shop"), confd=confd)
    before = host.files()
    status, plan = host.run("upgrade --dry-run")
    assert (status, plan.count("add [probe]"), "answer_plans" in plan) == (6, 2, True)
    assert "pass --yes" in host.run("upgrade")[1] and host.files() == before
    assert host.run("upgrade --yes")[0] == 0
    text, mode = host.files()["app.toml"]
    assert text.startswith(before["app.toml"][0]) and text.endswith("[probe]\n") and mode == 0o100600
    assert host.settings("volatile")["template"][0]["make_directories"]
    assert host.settings("agent")["rollout"]["answer_plans"]
    assert host.files()["confd.toml"] == before["confd.toml"]
    assert host.run("upgrade") == (0, "There is nothing to change.\n")


@pytest.mark.parametrize(
    "agent", [f"{JOINED}answer_plans = false", f"{JOINED}[plan]\nenabled = false", "rollout.group = 'web'"]
)
def test_a_host_that_has_declined_plans_or_was_not_invited_answers_none(tmp_path, agent):
    assert Host(tmp_path, agent).run("upgrade") == (0, "There is nothing to change.\n")


@pytest.mark.parametrize(
    "text",
    [
        f'{PLAIN}[probe]\ncmd = "true"\n[health]\nhttp = "http://127.0.0.1/"\nhost = "a"\n',
        f'probe.cmd = "true"\nhealth = {{ http = "http://127.0.0.1/", host = "a" }}\n{PLAIN}',
        f'[health.upstreams]\n{PLAIN}[plugins.nginx]\n[health.upstreams.a]\nhttp = "http://127.0.0.1/"\n',
    ],
)
def test_an_upgrade_brings_back_what_a_downgrade_has_removed(tmp_path, text):
    host = Host(tmp_path, f"{JOINED}answer_plans = true\n", app=text)
    host.run("upgrade --yes")
    before = host.files()
    assert host.settings("app")["probe"].get("compare", False) == ("nginx" in text)
    assert host.run("downgrade 0.5.0 --yes")[0] == 0 and "compare" not in host.settings("app")["probe"]
    assert "full_bake" not in host.settings("app")["resource"] and host.files() != before
    for _ in range(2):
        assert host.run("downgrade 0.4.0 --yes")[0] == 0
    assert "probe" not in host.settings("app") and not host.settings("app").get("health")
    assert host.settings("agent")["rollout"] == {"group": "web"}
    assert host.run("upgrade --yes")[0] == 0 and host.files() == before


@pytest.mark.parametrize(
    "text",
    [
        f'{PLAIN}[[template]]\ncontents = "x"\ndest = "FOLDER/ca"\ncheck_certificates = false\n',
        f'{PLAIN}check_certificates = true\n[[template]]\ncontents = "x"\ndest = "FOLDER/ca"\n',
        '# mine\n[template]\nkeys = ["/c"]\ncontents = "x"\ndest = "FOLDER/c"\ncheck_certificates = false\n',
    ],
)
def test_a_setting_of_any_template_is_removed_and_brought_back(tmp_path, text):
    host = Host(tmp_path, app=text)
    host.run("upgrade --yes")
    before = host.files()
    assert host.run("downgrade 0.6.0 --yes")[0] == 0
    assert host.files()["app.toml"][0] == re.sub("check_certificates.*\n", "", before["app.toml"][0])
    assert host.run("upgrade --yes")[0] == 0 and host.files() == before


def test_an_upgrade_gives_the_whole_bake_time_unless_a_plugin_verifies_the_reload(tmp_path):
    unit = '[reload]\nunit = "app.service"\n'
    texts = {
        "app": PLAIN + unit,
        "dsn": SHARING,
        "declined": PLAIN.replace("keys", "full_bake = false\nkeys") + unit,
        "proxy": f"{PLAIN}[plugins.haproxy]\n",
        "pool": f'{SHARING}pgbouncer = "port=6432"\n',
    }
    host = Host(
        tmp_path, JOINED, **{name: text.replace("FOLDER", f"FOLDER/{name}") for name, text in texts.items()}
    )
    assert host.run("upgrade --yes")[0] == 0
    assert [name for name in texts if host.settings(name)["resource"].get("full_bake")] == ["app", "dsn"]


@pytest.mark.parametrize("header", ["[pgbouncer]\n", ""])
def test_an_upgrade_names_a_section_that_resets_the_settings_of_pgbouncer(tmp_path, header):
    main = f"[pgbouncer]\nlisten_addr = *\n\n;; For etcd-py-agent.\n{header}admin_users = etcd_py_agent\n"
    (tmp_path / "pgbouncer.ini").write_text(main)
    host = Host(tmp_path, pool=f'{SHARING}pgbouncer = "port=6432"\n')
    assert ("second [pgbouncer]" in host.run("upgrade --yes")[1]) is bool(header)
    assert (tmp_path / "pgbouncer.ini").read_text() == main


def test_an_upgrade_keeps_a_comparison_switched_off(tmp_path):
    host = Host(tmp_path, app=f"{PLAIN}[plugins.haproxy]\n[probe]\ncompare = false\n")
    assert host.run("upgrade") == (0, "There is nothing to change.\n")


def test_an_upgrade_lets_the_database_probe_take_the_user_of_the_unit(tmp_path):
    host = Host(tmp_path, db=f'{SHARING}[reload]\nunit = "app.service"\n')
    drop_in = "etcd-py-agent.service.d/db.conf"
    write_tree(tmp_path, {drop_in: "[Service]\nReadWritePaths=-/etc/app\n"})
    assert host.run("upgrade --yes")[0] == 0 and "CAP_SETUID" in (tmp_path / drop_in).read_text()
    assert host.run("upgrade") == (0, "There is nothing to change.\n")


def test_an_edit_after_a_downgrade_stays(tmp_path):
    host = Host(tmp_path, app=f'{PLAIN}[probe]\ncmd = "true"\n')
    host.run("downgrade 0.4.0 --yes")
    with (tmp_path / "conf.d/app.toml").open("a") as file:
        file.write('[reload]\ncmd = "true"\n')
    assert "app.toml.before-downgrade" in host.run("upgrade --yes")[1]
    assert {"probe", "reload"} <= host.settings("app").keys() and "app.toml.before-downgrade" in host.files()


@pytest.mark.parametrize(
    ("release", "agent", "setting"),
    [
        ("0.4.0", "", "keep_other_lines = true"),
        ("0.4.0", "[plugins.config.database]\nkeep_other_lines = true\n", ""),
        ("0.5.0", "", 'variables = ["DB_PASSWORD=password"]'),
    ],
)
def test_a_resource_whose_file_the_release_would_damage_is_disabled(tmp_path, release, agent, setting):
    host = Host(tmp_path, agent, db=f"{SHARING}{setting}\n[probe]\n")
    before = host.files()
    status, said = host.run(f"downgrade {release} --yes")
    assert status == 0 and ".env stays as it is, and follows no keys" in said
    assert "follows no keys until you run" in host.run("check-config")[1]
    assert "db.toml" not in host.files() and "keep_other" not in host.files()["agent.toml"][0]
    assert host.run("upgrade --yes")[0] == 0 and host.files() == before


def test_a_required_resource_is_not_disabled(tmp_path):
    app = PLAIN.replace("keys", 'requires = ["db"]\nkeys')
    host = Host(tmp_path, app=app, db=f"{SHARING}keep_other_lines = true")
    before = host.files()
    status, said = host.run("downgrade 0.4.0 --yes")
    assert (status, host.files()) == (3, before) and "remove db from resource.requires" in said


def test_a_failed_write_restores_all_files(tmp_path, monkeypatch):
    host = Host(
        tmp_path,
        f"{JOINED}answer_plans = true",
        app=f"{PLAIN}[probe]",
        db=f"{SHARING}keep_other_lines = true",
    )
    before, write = host.files(), FileSystem.write

    def failing(files, path, state):
        if path.endswith("agent.toml"):
            raise FilesError("no space left")
        write(files, path, state)

    monkeypatch.setattr(FileSystem, "write", failing)
    status, said = host.run("downgrade 0.4.0 --yes")
    assert status != 0 and "no space left. Nothing was changed" in said and host.files() == before


def test_each_writable_path_becomes_optional_and_nothing_else_changes():
    chosen = random.Random(1)
    for _ in range(200):
        paths = chosen.choices(["/etc/a", "-/etc/b", "+/c", "/a /b", "-/a /b", "%t/a"], k=chosen.randrange(4))
        words = [chosen.choice([shlex.quote(path), f'"{path}"']) for path in paths]
        head = "[Service]\n#ReadWritePaths=/x\nReadOnlyPaths=/y\nReadWritePaths="
        found = with_optional_paths(head + chosen.choice([" ", " \\\n  "]).join(words) + "\n")
        assert found.startswith(head)
        value = found.removeprefix(head).replace("\\\n", " ")
        assert shlex.split(value) == [f"-{path.removeprefix('-')}" for path in paths]


def test_downgrade_knows_each_setting_that_the_latest_release_lacks():
    assert f"| {RELEASES[-1]} | `{COMMITS[-1]}` |" in markdown.read("docs/upgrading.md")
    released = set(markdown.read("tools/surface/released.txt").splitlines())
    newer = {
        line.split()[-1]
        for line in set(programs.lines(markdown.ROOT)) - released
        if line.startswith("setting ")
        and not ("confd" in line and line.split()[-1].partition(".")[0] in BESIDE_CONFD)
    }
    assert newer == {each.name for each in NEWER_SETTINGS if each.unknown_to == RELEASES[-1]}
