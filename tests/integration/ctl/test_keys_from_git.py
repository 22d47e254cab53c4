"""`apply` with a tree of folders, and the pipeline of docs/how-to/git.md."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
from pathlib import Path

import pytest

from etcd_client import Client
from tests import git_page
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.integration.secure_support import protect
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until


@pytest.fixture(scope="module", params=["etcd-py", "3.5"])
def url(request, tmp_path_factory):
    with start_server(request.param, tmp_path_factory.mktemp("store")) as server:
        yield server.url


@pytest.fixture
def client(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Client(url) as client:
        client.delete_prefix("")
        yield client


def write(files):
    for name, text in files.items():
        path = Path("production", name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def apply(client, options, status=0):
    words = shlex.split(f"apply production --prefix /shop/ --prune --yes {options}")
    done = run_ctl(client.endpoints[0], *words)
    assert done.returncode == status, done
    return done


def keys(client):
    return {
        kv.key.decode().removeprefix("/shop/"): kv.value.decode() for kv in client.get_prefix("/shop/").kvs
    }


def test_a_tree_of_nested_files(client):
    write(
        {
            "a.yml": "a: {b: 1}",
            "db/x.toml": "[c]\nd = 2",
            "db/eu/y.env": "E=3",
            "db/x.txt": "",
            ".ci.yml": "f: 4",
        }
    )
    client.put("/shop/db/old", "0")
    told = apply(client, "-R --nested").stderr
    assert keys(client) == {"a/b": "1", "db/c/d": "2", "db/eu/E": "3"}
    assert "db/x.txt is not read" in told and ".ci.yml is not read" in told
    write({"twice.yml": "db: {c: {d: 5}}"})
    assert "is in another file, too: production/" in apply(client, "-R --nested", 1).stderr


def test_whole_keys_do_not_get_their_folder(client):
    write({"db/a.yml": "/shop/a: 1", "db/b.yml": "b: 2"})
    apply(client, "-R")
    assert keys(client) == {"a": "1", "db/b": "2"}


@pytest.mark.parametrize(
    ("file", "text", "key", "options"),
    [
        ("db/a.yml", "host: 1", "db/host", ""),
        ("db/a.yml", "host: 1", "db/host", "--prefix /shop"),
        ("db/a.yml", "host: 1", "host", ""),
        ("db/eu/a.yml", "/shop/host: 1", "host", ""),
        (".db/a.yml", "a: {b: 1}", ".db/a/b", "-R --nested"),
        ("db/a.yml", "{broken", "db/host", ""),
        ("db/a.toml", "host = 1", "db/host", "-R"),
        ("db/.git", "a submodule", "db/host", "-R"),
        (".db/a.yml", "host: 1", ".db/host", "-R"),
        ("../elsewhere/a.yml", "host: 1", "link/host", "-R"),
        ("README", "the link is broken", "link/host", "-R"),
        ("a.yam", "a: {b: 1}", "a/b", "-R --nested"),
        ("a.txt", "[a]\nb = 1", "a/b", "-R --nested"),
        ("a", "/shop/host: 1", "host", "-R"),
        (".env", "HOST=1", "HOST", ""),
    ],
)
def test_prune_keeps_what_it_has_not_read(client, file, text, key, options):
    write({"app.yml": "pool: 1" if "nested" in options else "/shop/pool: 1", file: text})
    Path("production/link").symlink_to("../elsewhere")
    client.put(f"/shop/{key}", "0")
    client.put("/shop/db2", "0")
    assert f"are not read: /shop/{key}\n" in apply(client, options).stderr
    assert keys(client) == {"pool": "1", key: "0"}


def test_pruning_a_tree_spares_the_keys_of_running_programs(client):
    write({"a.yml": "pool: 1"})
    client.put("/shop/instance", "0", lease=client.lease(600))
    assert "--prune keeps them" in apply(client, "-R").stderr
    assert keys(client) == {"pool": "1", "instance": "0"}
    apply(client, "-R --dry-run --exit-code")


@pytest.mark.parametrize("pattern", ["db", "db/", "/db", "/shop/db", "db/*", "'*/db'"])
def test_excluded_keys_are_neither_written_nor_deleted(client, pattern):
    write({"a.yml": "db/a: 1\ndb/new: 1\ndb2: 1"})
    for key in ("db/a", "db/b", "db3"):
        client.put(f"/shop/{key}", "0")
    apply(client, f"--exclude {pattern}")
    assert keys(client) == {"db/a": "0", "db/b": "0", "db2": "1"}


def test_a_plan_marks_only_the_changes_of_others(client):
    def plan(status):
        text = apply(client, "--dry-run --exit-code -p -w json --allow-overwrite", status).stdout
        assert "hunter2" not in text
        changes = json.loads(text)["changes"]
        return {each["key"][6:]: (each["action"], each["changed_since_apply"]) for each in changes}

    write({"a.yml": "put: 1\ndeleted: 1\nedited: 1\nremoved: 1"})
    assert set(plan(11).values()) == {("create", None)} and not client.get_prefix("").kvs
    apply(client, "")
    revision = client.get_prefix("").revision
    apply(client, "")
    assert plan(0) == {} and client.get_prefix("").revision == revision
    client.put("/shop/put", "2")
    client.put("/shop/password", "hunter2")
    client.delete("/shop/deleted")
    client.compact(revision + 3)
    assert not run_ctl(client.endpoints[0], "secret", "add", "/shop/password").returncode
    write({"a.yml": "put: 1\ndeleted: 1\nedited: 2\nadded: 1"})
    assert plan(11) == {
        "put": ("update", True), "password": ("delete", True), "deleted": ("create", True),
        "edited": ("update", False), "removed": ("delete", False), "added": ("create", False),
    }  # fmt: skip
    write({"a.yml": "put: 2\npassword: hunter2\nedited: 1\nremoved: 1"})
    assert "as in the files" in apply(client, "").stdout
    write({"a.yml": "put: 3"})
    assert plan(11)["put"] == ("update", False)
    client.put("/_agents/applied/shop/", b"\xff")
    assert plan(11)["put"] == ("update", None)
    assert "needs --dry-run" in apply(client, "--exit-code", 128).stderr


def test_a_role_without_the_record_can_apply(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write({"a.yml": "a: 1"})
    with start_server("3.5", tmp_path) as server, Client(server.url) as client:
        protect(server, "/shop/")
        done = apply(client, '--user "app:app\'s password"')
    assert "1 changes made" in done.stdout and "/_agents/applied/shop/" in done.stderr


def start_host(fleet, folder, template, mode="0644"):
    resource = folder / "h00/conf.d/app.toml"
    text = resource.read_text().replace('"/app"', '"/shop"')
    resource.write_text(text.replace("[[template]]", f'[[template]]\nmode = "{mode}"'))
    (folder / "h00/templates/app.j2").write_text(template)
    fleet.start("h00")


@pytest.mark.parametrize(
    ("mode", "options", "shown"),
    [
        ("0644", "", "ann:hunter2%21"),
        ("0644", "--exclude pass* --exclude standby", "ann:***"),
        ("0644", "--exclude /shop/passcode --propose", "ann:***"),
        ("0640", "", "***:***"),
    ],
)
def test_plans_mask_excluded_keys_and_the_other_values_of_private_files(
    client, url, tmp_path, mode, options, shown
):
    stored = {"user": "ann", "passcode": "hunter2!", "host": "192.0.2.1", "standby": "192.0.2.9"}
    for name, value in stored.items():
        client.put(f"/shop/{name}", value)
    template = "{{ getv('/shop/user') }}:{{ getv('/shop/passcode') | urlencode }}@{{ getv('/shop/host') }}\n"
    write({"app.yaml": "user: ann\nhost: 192.0.2.2"})
    with AgentFleet(tmp_path, 1, [url], "plan.enabled = true\n") as fleet:
        start_host(fleet, tmp_path, template, mode)
        wait_until(lambda: run_ctl(url, "fleet").stdout.endswith("1 APPLIED\n"), "the report")
        done = run_ctl(url, *f"apply production --prefix /shop/ --check --yes {options}".split())
    assert done.returncode == 0 and f"-{shown}@192.0.2.1\n+{shown}@192.0.2.2\n" in done.stderr, done


@pytest.mark.parametrize(
    ("value", "expression"),
    [("one %s\ntwo", "%s"), ('{"password": "%s"}', "json(%s).password")],
)
def test_plans_mask_an_excluded_value_that_the_host_still_has(client, url, tmp_path, value, expression):
    client.put("/shop/pool", "1")
    client.put("/shop/password", value % "hunter2!")
    write({"app.yaml": "pool: 20"})
    template = "{{ getv('/shop/pool') }} {{ " + expression % "getv('/shop/password')" + " }}\n"
    with AgentFleet(tmp_path, 1, [url], "plan.enabled = true\n") as fleet:
        start_host(fleet, tmp_path, template)
        wait_until(lambda: run_ctl(url, "fleet").stdout.endswith("1 APPLIED\n"), "the report")
        client.delete("/shop/pool")  # The host cannot render the next password.
        client.put("/shop/password", value % "swordfish")
        done = run_ctl(
            url, "apply", "production", "--prefix=/shop/", "--exclude=password", "--check", "--yes"
        )
    assert done.returncode == 0 and "+20 ***" in done.stderr, done
    assert "hunter" not in done.stderr and "sword" not in done.stderr, done


def test_a_refusal_names_the_host_that_fails_without_the_change(client, url, tmp_path):
    with AgentFleet(tmp_path, 1, [url], "plan.enabled = true\n") as fleet:
        start_host(fleet, tmp_path, "{{ getv('/shop/pool') }}")
        client.put("/shop/other", "1")
        wait_until(lambda: run_ctl(url, "fleet").stdout.endswith("1 FAILED\n"), "the report")
        assert "without this change too: h00" in run_ctl(url, "put", "/shop/a", "1", "--check").stderr
        assert run_ctl(url, "put", "/shop/pool", "1", "--check", "--wait").returncode == 0
        refused = run_ctl(url, "del", "/shop/pool", "--check")
    assert "is refused by h00" in refused.stderr and "without this change" not in refused.stderr


def test_the_pipeline_of_the_page(client, url, tmp_path):
    export, review, merge = git_page.EXPORT_SETTINGS, git_page.PULL_REQUEST, git_page.MERGE
    nightly, mark, revert = git_page.NIGHTLY, git_page.DRIFT, git_page.REVERT

    def run(script, status=0):
        for line in git_page.job(script, git_page.SETTINGS).replace("30m", f"{WAIT_S}s").splitlines():
            program, *words = shlex.split(line)
            if program == "git":
                git = ["git", "-c", "user.name=Ann", "-c", "user.email=ann@example.com", *words]
                subprocess.run(git, check=True, timeout=WAIT_S, env={"PATH": os.environ["PATH"]})
            else:
                done = run_ctl(url, *words)
                assert done.returncode == status, done
                return done.stdout
        return ""

    def commit(pool, comment=""):
        write({"app.yaml": f"pool: {pool} {comment}", "db/main.yaml": f"host: db1\npassword: {sealed}"})
        run("git add production\ngit commit -m pool")

    client.put("/shop/pool", "1")
    Path("shop.key").write_text(run_ctl(url, "secret", "keygen", "/shop/").stdout)
    sealed = run_ctl(url, "secret", "seal", "/shop/db/password", stdin=b"secret").stdout.strip()
    client.put("/shop/db/password", sealed)
    with AgentFleet(tmp_path, 1, [url], "plan.enabled = true\n") as fleet:
        fleet.run("h00", "secret", "add", "shop.key")
        start_host(fleet, tmp_path, "{{ getv('/shop/pool') }}")
        wait_until(lambda: run_ctl(url, "fleet").stdout.endswith("1 APPLIED\n"), "the report")
        command, file = export.splitlines()[-1].split(" > ")
        write({file.removeprefix("production/"): run(command)})
        run(nightly)
        run("git init")
        commit(10)
        assert "+10" in run(review) and fleet.content("h00") == "1"
        run(merge)
        assert fleet.content("h00") == "10"
        run(nightly)
        run("etcd-pyctl put /shop/pool 20 --wait")
        assert run(nightly, 11).startswith(mark.strip())
        commit(10, "# another line")
        assert "it stays" in run(merge) and fleet.content("h00") == "20"
        commit(20)
        run(merge)
        commit("BAD")
        run(merge, 8)
        run(revert)
        run(nightly)
        assert fleet.content("h00") == "20"
        assert keys(client) == {"pool": "20", "db/host": "db1", "db/password": sealed}
