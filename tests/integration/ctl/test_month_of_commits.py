"""The pipeline's user and the jobs of docs/how-to/git.md, as printed, with a real agent."""

from __future__ import annotations

import shlex

import pytest

from etcd_client import Client
from etcd_ctl.setup import permissions
from etcd_fleet.setup.accounts import Accounts
from tests import git_page
from tests.ctl import run_ctl
from tests.integration.ctl.test_commits import Repository, git
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until

CITIES = dict.fromkeys((f"city_{number}" for number in range(9)), "open")
MONTH = (
    {"currency": "EUR", "rate": 1, "admins": ["ann", "bob"], "host": "db1", "pool": 1, "ttl": 1},
    {"rate": 2}, {"admins": ["ann", "bob", "eve"]}, {"search": "new"}, {"admins": ["bob"]},
    {"ttl": None, "ttl_s": 1}, "put", {"rate": 3}, {"admins": ["joe", "bob"]}, {"host": "standby"},
    {"pool": 99}, "revert", {"pool": "BAD"}, "revert", {"search": None}, {},
)  # fmt: skip
TEMPLATE = """\
{% for pair in gets('/shop/*') + gets('/shop/*/*') %}{{ pair.key[6:] }}={{ pair.value }}
{% endfor %}# end
"""


class Pipeline:
    """The jobs of a page, and the host that they configure."""

    def __init__(self, url, fleet, kind):
        self.url, self.fleet, self.kind = url, fleet, kind
        self.recipe = git_page.USER
        options = git_page.SETTINGS
        if kind == "files":
            options = git_page.FILES.replace("/edge/", "/shop/").replace("edge/", "production")
        self.review, self.merge, self.nightly = (
            git_page.job(each, options) for each in (git_page.PULL_REQUEST, git_page.MERGE, git_page.NIGHTLY)
        )

    def run(self, line, status=0, user="ci"):
        words = shlex.split(line.replace("30m", f"{WAIT_S}s"))[1:]
        done = run_ctl(self.url, *words, *([f"--user={user}:pw"] if user else []))
        assert done.returncode == status, (line, done, self.fleet.log("h00"))
        return done

    def create_users(self):
        for line in self.recipe.replace("user add ci", "user add ci:pw").splitlines():
            printed = self.run(line.removesuffix("| sh -e"), user="").stdout
            for command in printed.splitlines() if line.endswith("| sh -e") else ():
                self.run(command, user="")
        with Client(self.url) as client:
            own = [
                *permissions.of_group("web", ["/shop/"], []),
                *permissions.of_agent("h00", is_shared=False),
            ]
            Accounts(client).grant("h00", own)
        for line in ("user add h00:pw", "user grant-role h00 h00", "user add root:pw", "auth enable"):
            self.run(f"etcd-pyctl {line}", user="")

    def start_host(self):
        host, config = self.fleet.folder / "h00", self.fleet.config("h00")
        config.write_text(config.read_text().replace("[rollout]\n", "[rollout]\nanswer_plans = true\n"))
        resource = host / "conf.d/app.toml"
        if self.kind == "files":
            resource.unlink()
            (host / "files").mkdir()
            done = self.fleet.run("h00", "adopt", "folder", f"{host}/files", "--prefix", "/shop/", "--yes")
            assert done.returncode == 0, done
            with (host / "conf.d/shop.toml").open("a") as file:
                file.write(f'[reload]\ncmd = "! grep -r BAD {host}/files/"\n')
        else:
            resource.write_text(resource.read_text().replace('"/app"', '"/shop"'))
            (host / "templates/app.j2").write_text(TEMPLATE)
        self.fleet.start("h00")
        wait_until(
            lambda: run_ctl(self.url, "fleet", "--user=ci:pw").stdout.endswith("1 APPLIED\n"), "a report"
        )

    def assert_host_has(self, values):
        if self.kind == "files":
            files = (self.fleet.folder / "h00/files").iterdir()
            assert {each.name: each.read_text() for each in files} == {k: str(v) for k, v in values.items()}
        else:
            lines = {f"{name}={value}" for name, value in values.items() if name != "admins"}
            lines |= {f"admins/{at}={name}" for at, name in enumerate(values.get("admins", ()))}
            assert set(self.fleet.content("h00").splitlines()) == {*lines, "# end"}


@pytest.fixture(params=[("keys", "3.5"), ("files", "etcd-py")], ids=lambda each: each[0])
def pipeline(request, tmp_path, monkeypatch):
    kind, server = request.param
    password = tmp_path / "password"
    password.touch(0o600)
    password.write_text("pw")
    (tmp_path / "checkout").mkdir()
    monkeypatch.chdir(tmp_path / "checkout")
    git("init -b main")
    head = f'username = "h00"\npassword_file = "{password}"\n'
    with (
        start_server(server, tmp_path, flags=["--bcrypt-cost", "4"]) as store,
        AgentFleet(tmp_path, 1, [store.url], head) as fleet,
    ):
        pipeline = Pipeline(store.url, fleet, kind)
        pipeline.create_users()
        pipeline.start_host()
        yield pipeline


def test_a_month_of_commits_needs_no_override_but_for_a_mass_deletion(pipeline):
    repository, history, emergency = Repository(None, pipeline.kind), [{}], {}
    for step in MONTH:
        if step == "put":
            pipeline.run("etcd-pyctl put /shop/host standby --wait --timeout 30m", user="root")
            emergency = {"host": "standby"}
            continue
        if step == "revert":
            git("revert --no-edit HEAD")
            values = history[-2]
        else:
            values = {name: value for name, value in (history[-1] | step).items() if value is not None}
            repository.commit(**values)
        history.append(values)
        review, is_bad = pipeline.run(pipeline.review), "BAD" in values.values()
        assert "Warning" not in review.stderr or step == "revert", review
        merge = pipeline.run(pipeline.merge, 8 if is_bad else 0)
        assert "Warning" not in merge.stderr or is_bad or step == "revert", merge
        assert "checked on 1 host" in merge.stderr or values in (history[-2], history[-2] | emergency), merge
        pipeline.assert_host_has((history[-2] if is_bad else values) | emergency)
        pipeline.run(pipeline.nightly, 0 if values | emergency == values else 11)
    log = pipeline.run("etcd-pyctl log /shop/", user="root").stdout
    assert f"commit {git('rev-parse HEAD^')[:12]}" in log

    repository.commit(**values, **CITIES)
    pipeline.run(pipeline.merge)
    repository.commit(**values)
    pipeline.run(pipeline.review, 7)
    git("commit --amend -m 'Close the cities' -m 'Etcd-Override: --allow-deletions'")
    pipeline.run(pipeline.review)
    pipeline.run(pipeline.merge)
    pipeline.assert_host_has(values)
