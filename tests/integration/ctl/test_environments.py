"""`diff` of two prefixes, `copy`, and nested files, with a server."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import click
import pytest

from etcd_client import Client, LiveConfig
from etcd_client._tools.secrets import Secrets
from etcd_ctl.data.environments import SharedSecrets
from tests import markdown
from tests.ctl import run_ctl
from tests.live import LiveServer

ROOT = Path(__file__).parents[3]
CASES = json.loads((ROOT / "tests/data/layers.json").read_text())
STAGING = {
    "/test/db/host": "test-db",
    "/test/limits/rate": "20",
    "/test/limits/burst": "5",
    "/test/same": "1",
}
PRODUCTION = {"/prod/db/host": "db1", "/prod/limits/rate": "10", "/prod/old": "x", "/prod/same": "1"}


class Store:
    def __init__(self, url, client):
        self.url, self.client = url, client

    def put(self, keys):
        return [self.client.put(key, value).revision for key, value in keys.items()][-1]

    def keys(self, prefix):
        return {kv.key.decode(): kv.value.decode() for kv in self.client.get_prefix(prefix).kvs}

    def run(self, line, status=0, **options):
        done = run_ctl(self.url, *shlex.split(line), **options)
        assert done.returncode == status, done
        return done


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with LiveServer(tmp_path_factory.mktemp("server")) as server:
        yield server


@pytest.fixture
def store(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Client(server.url) as client:
        client.delete_prefix("")
        store = Store(server.url, client)
        store.put({**STAGING, **PRODUCTION, "/production/other": "a neighbour", "/test2/other": "another"})
        yield store


def test_diff_compares_the_names_below_two_folders(store):
    lines = [line for line in store.run("diff /prod /test").stdout.splitlines() if not line.startswith("@@")]
    assert lines == [
        *("--- db/host (/prod/)", "+++ db/host (/test/)", "-db1", "+test-db"),
        *("--- /dev/null", "+++ limits/burst (/test/)", "+5"),
        *("--- limits/rate (/prod/)", "+++ limits/rate (/test/)", "-10", "+20"),
        *("--- old (/prod/)", "+++ /dev/null", "-x"),
    ]
    assert store.run("diff /prod/db/host /test/db/host --exact").stdout == (
        "--- host (/prod/db/host)\n+++ host (/test/db/host)\n@@ -1 +1 @@\n-db1\n+test-db\n"
    )
    assert "/typo/ has no keys" in store.run("diff /prod /typo").stderr
    assert "expected two prefixes" in store.run("diff /prod /prod/", 128).stderr


def test_diff_as_json_has_a_line_for_each_difference(store):
    store.run("secret add /prod/db")
    assert list(map(json.loads, store.run("diff /prod /test -w json").stdout.splitlines())) == [
        {"name": "db/host", "before": "***", "after": "***"},
        {"name": "limits/burst", "before": None, "after": "5"},
        {"name": "limits/rate", "before": "10", "after": "20"},
        {"name": "old", "before": "x", "after": None},
    ]
    store.run("diff /prod /test -w table", 4)


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("env:\n- name: DB_PASSWORD\n  value: hunter2\n", "env/0/value"),
        ("login: {Key: db.password, Value: hunter2}\n", "login/Value"),
        ("args: [--db-password, hunter2]\n", "args/1"),
    ],
)
def test_a_secret_is_not_split_from_the_name_that_masks_it(store, text, key):
    store.run("secret add /e --field password")
    Path("a.yml").write_text(text + "other: {name: HOST, value: db1}\n")
    line = "apply a.yml --nested --prefix /e/ -p --yes"
    refused = store.run(line, 1)
    assert f"/e/{key}" in refused.stderr and "hunter2" not in refused.stdout and not store.keys("/e/")
    assert "/e/other" not in refused.stderr
    assert f"/e/{key}" in store.run(f"{line} --allow-unmasked --dry-run").stderr
    store.run(f"secret add /e/{key}")
    assert "hunter2" not in store.run(line).stdout and store.keys("/e/")[f"/e/{key}"] == "hunter2"


def test_quotes_that_were_kept_for_another_format_do_not_become_data(store):
    Path("k.yml").write_text('c: ""\n"404": x\nd: "no"\nport: "8080"\n')
    store.run("apply k.yml --nested --prefix /k/ --quotes keep --yes")
    for form in ("json", "toml", "properties"):
        assert "--quotes drop" in store.run(f"export /k/ --nested --as {form}", 1).stderr
    exported = json.loads(store.run("export /k/ --nested --as json --quotes drop").stdout)
    assert exported == {"c": "", "404": "x", "d": "no", "port": "8080"}
    assert (
        store.run("export /k/ --nested --as properties --quotes drop").stdout
        == "404=x\nc=\nd=no\nport=8080\n"
    )
    assert json.loads(store.run("export /k/ --nested --as json --quotes keep").stdout)['"404"'] == "x"


def test_a_list_with_a_gap_is_exported_with_a_warning(store):
    store.put({"/m/l/0": "a", "/m/l/2": "c", "/m/pages/404": "x", "/m/whole/0": "a"})
    assert store.run("export /m --nested").stderr == (
        "Warning: written as maps, because their numbers are not 0, 1, ... without a gap: /m/l\n"
    )


def test_diff_reads_both_at_an_earlier_revision(store):
    before = store.run("diff /prod/ /test/").stdout
    revision = store.put({"/prod/same": "2"})
    store.put({"/test/same": "3"})
    assert store.run(f"diff /prod/ /test/ --rev {revision - 1}").stdout == before
    store.run("diff /prod/ /test/ --rev 1 --rev 2", 128)


def test_copy_writes_the_chosen_differences_at_one_revision(store):
    assert (
        store.run("copy /test /prod limits --dry-run").stdout == "+ /prod/limits/burst\n~ /prod/limits/rate\n"
    )
    store.run("copy /test /prod limits", 128)  # nobody to ask
    assert store.keys("/prod/") == PRODUCTION
    store.run("copy /test /prod limits/ --yes -m 'new limits'")
    assert store.keys("/prod/") == {**PRODUCTION, "/prod/limits/rate": "20", "/prod/limits/burst": "5"}
    assert len({kv.mod_revision for kv in store.client.get_prefix("/prod/limits/").kvs}) == 1
    assert "new limits" in store.run("log /prod/ -n 1").stdout

    done = store.run("copy /test /prod --exclude '*/host' --yes")
    assert done.stdout == "nothing to copy\n" and "Only in the target: old" in done.stderr
    assert store.run("copy /test /prod --exclude db --prune --yes").stdout.startswith("- /prod/old\n1 ")
    assert store.keys("/production/") == {"/production/other": "a neighbour"}


@pytest.mark.parametrize(
    ("words", "status", "reason"),
    [
        ("/test /prod limit", 128, "limit: neither side"),
        ("/test /prod --exclude /test/db", 128, "without the prefix"),
        ("/typo /prod --prune", 1, "/typo/ has no keys"),
        ("'' /prod", 128, "a prefix is empty"),
    ],
)
def test_a_slip_copies_nothing(store, words, status, reason):
    assert reason in store.run(f"copy {words} --yes", status).stderr
    assert store.keys("/prod/") == PRODUCTION


@pytest.mark.parametrize("key", ["/prod/limits/rate", "/prod/limits/burst", "/test/limits/rate", "/test/old"])
def test_copy_writes_nothing_if_either_side_changes_after_the_plan(store, monkeypatch, key):
    monkeypatch.setattr(click, "confirm", lambda *_, **__: store.put({key: "meanwhile"}))
    assert "changed since the plan" in store.run("copy /test /prod --prune", 1, terminal=True).stderr
    assert store.keys("/prod/") == {**PRODUCTION, **({key: "meanwhile"} if "prod" in key else {})}


def test_more_keys_than_a_transaction_can_compare(store):
    Path("many.json").write_text(json.dumps({"many": list(range(300))}))
    store.run("apply many.json --nested --prefix /test --yes")
    store.run("copy /test /prod many --yes")
    assert json.loads(store.run("export /prod --nested --as json").stdout)["many"] == list(range(300))
    assert len({kv.mod_revision for kv in store.client.get_prefix("/prod/many/").kvs}) == 1


def test_copy_is_never_split(store):
    store.put({f"/test/large/{number}": "x" * 900_000 for number in range(3)})
    refused = store.run("copy /test /prod --yes", 1)
    assert "--max-request-bytes" in refused.stderr
    assert store.keys("/prod/") == PRODUCTION


def test_keys_with_a_lease_are_left_out(store):
    lease = store.client.lease(600)
    for key in ("/test/web/1", "/prod/web/2", "/prod/db/host"):
        store.client.put(key, "running", lease=lease)
    assert "left out: db/host, web/1, web/2" in store.run("copy /test /prod --prune --yes").stderr
    assert store.keys("/prod/web/") == {"/prod/web/2": "running"}
    assert store.keys("/prod/db/") == {"/prod/db/host": "running"}


def test_a_prefix_within_the_other_is_no_part_of_it(store):
    store.run("copy /prod /prod/canary --yes")
    assert store.run("diff /prod /prod/canary").stdout == ""
    store.put({"/prod/canary/new": "1"})
    assert store.run("copy /prod/canary /prod --prune --yes").stdout.startswith("+ /prod/new\n1 ")
    store.put({"/prod/canary/canary/same": "2"})
    assert "/prod/canary/same cannot be written" in store.run("copy /prod/canary /prod --yes", 128).stderr


@pytest.mark.parametrize("declared", ["/test", "/prod"])
def test_a_secret_of_either_side_is_masked_on_both(store, declared):
    store.put({"/test/db/password": "hunter1", "/prod/db/password": "hunter2"})
    store.run(f"secret add {declared} --field password")
    for line in ("diff /prod /test", "copy /test /prod -p --dry-run --allow-unmasked"):
        shown = store.run(line).stdout
        assert "hunter" not in shown and "db/password: a secret has changed" in shown
        assert "-hunter2\n+hunter1" in store.run(f"{line} --show-secrets").stdout


@pytest.mark.parametrize("options", ["--yes", "--yes --show-secrets", "--yes --propose"])
def test_a_secret_is_not_copied_to_where_it_is_unmasked(store, options):
    store.put({"/prod/app.json": '{"password": "hunter", "token": "t"}'})
    store.run("secret add /prod --field password --field token")
    store.run("secret add /test --field token")
    assert "not declared for /test/app.json" in store.run(f"copy /prod /test {options}", 1).stderr
    assert store.keys("/test/") == STAGING
    assert "not declared" in store.run("copy /prod /test --dry-run --allow-unmasked").stderr
    store.run("secret add /test/app.json")
    assert store.run("copy /prod /test app.json --yes").stderr == ""


@pytest.mark.parametrize("line", ["copy /test /prod limits/rate", "apply rate.toml --nested --prefix /prod"])
def test_a_proposal_writes_when_it_is_approved(store, line):
    Path("rate.toml").write_text("limits.rate = 20")
    store.run(f"{line} --propose --yes -m faster")
    assert store.keys("/prod/") == PRODUCTION
    (number,) = re.findall(r"^\W*(\d+)\b.*faster", store.run("proposal list").stdout, re.MULTILINE)
    store.run(f"proposal approve {number} --yes --self-approve")
    assert store.keys("/prod/") == {**PRODUCTION, "/prod/limits/rate": "20"}


def test_a_nested_file_stays_within_its_folder(store):
    Path("app.yml").write_text("hosts: [a, b]\nprod: {x: 007}\n")
    store.run("apply app.yml --nested --prefix /prod --prune --yes --allow-deletions")
    assert store.keys("/prod") == {
        "/prod/hosts/0": "a", "/prod/hosts/1": "b", "/prod/prod/x": "!!plain 007",
        "/production/other": "a neighbour",
    }  # fmt: skip
    assert store.run("export /prod --nested").stdout == "hosts:\n- a\n- b\nprod:\n  x: 007\n"
    Path("app.yml").write_text("hosts: [a]\nprod: {x: 007}\n")
    assert "- /prod/hosts/1" in store.run("apply app.yml --nested --prefix /prod --yes").stdout


@pytest.mark.parametrize(
    ("line", "status", "reason"),
    [
        ("apply a.toml --nested --prefix /prod", 1, "a.toml: line 2: b is a string"),
        ("apply a.toml --prefix /prod/", 1, "or --nested"),
        ("apply a.toml --nested", 128, "--prefix"),
        ("apply . --nested --prefix /prod", 128, "one file"),
        ("apply a.toml --quotes keep", 128, "needs --nested"),
        ("export /prod --as toml", 128, "needs --nested"),
        ("export /prod --as env --nested", 128, "cannot be --nested"),
    ],
)
def test_nested_files_that_are_refused(store, line, status, reason):
    Path("a.toml").write_text('a = 1\nb = "1.5"\n')
    assert reason in store.run(line, status).stderr


def test_the_examples_of_the_manual(store):
    text = markdown.section(markdown.read("docs/how-to/environments.md"), "From a file to production")
    for name, content in re.findall(r"```yaml\n# (\S+)\n(.*?)```", text, re.DOTALL):
        Path(name).write_text(content)
    examples = re.findall(r"^\$ etcd-pyctl (.*)\n((?:[^$`\n].*\n)*)", text, re.MULTILINE)
    assert len(examples) > 4
    for line, output in examples:
        assert store.run(line).stdout == output, line


@pytest.mark.parametrize("case", CASES["values"], ids=lambda case: case["title"])
def test_the_layer_that_gives_a_value(store, case):
    store.put(case["keys"])
    with LiveConfig(store.client, layers=case["layers"], labels=case["labels"], host=case["host"]) as live:
        assert dict(live) == {name: case["keys"][key] for name, key in case["sources"].items()}


@pytest.mark.parametrize(("name", "value", "shown"), CASES["secrets"]["shown"])
def test_a_secret_below_one_prefix_is_masked_below_all(name, value, shown):
    prefixes = [each.encode() for each in CASES["secrets"]["prefixes"]]
    secrets = SharedSecrets(Secrets(CASES["secrets"]["declared"]), prefixes)
    assert secrets.masked(name.encode(), value.encode()) == shown.encode()
