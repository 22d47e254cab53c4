"""The commands that seal values, with the real agents of a rollout group."""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path

import pytest

from etcd_agent.disk.locks import is_locked
from etcd_client import Client
from etcd_client.sealing import Keyring
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

KEY = "/app/value"
OLD, NEW = "hunter-one", "opensesame"
LOGIN = "/app/login: ann"


class Site:
    """A store, and what its commands have printed. `old.key` has the key pair of /app/."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder, self.url, self.said = folder, url, ""
        self.old = self.keygen("old.key")

    def ctl(self, line: str, stdin: str = "", status: int | None = 0) -> str:
        done = run_ctl(self.url, *line.split(), stdin=stdin.encode())
        self.said += done.stdout + done.stderr
        assert status in (None, done.returncode), done
        return done.stdout + done.stderr

    def keygen(self, name: str, *options: str) -> Path:
        done = run_ctl(self.url, "secret", "keygen", "/app", *options)
        assert done.returncode == 0, done
        (path := self.folder / name).write_text(done.stdout)
        return path

    def shows(self, line: str, pattern: str) -> None:
        wait_until(lambda: re.search(pattern, self.ctl(line, status=None)), lambda: self.said[-2000:])

    def value(self, key: str = KEY) -> str:
        return self.ctl(f"get {key} --print-value-only").strip()


@pytest.fixture
def site(tmp_path):
    with start_server("etcd-py", tmp_path) as server:
        site = Site(tmp_path, server.url)
        yield site
        everything = site.ctl("log / -p --include-internal --show-secrets") + site.said
        assert OLD not in everything and NEW not in everything


@pytest.fixture
def fleet(site, tmp_path):
    """Two hosts with a plain value, of which h00 has the private key."""
    with AgentFleet(tmp_path, 2, [site.url], "plan.enabled = true\n") as fleet:
        for path in tmp_path.glob("h*/conf.d/app.toml"):
            path.write_text(path.read_text().replace("[[template]]", '[[template]]\nmode = "0600"'))
        fleet.run("h00", "secret", "add", site.old)
        site.ctl(f"put {KEY} plain")
        fleet.start(*fleet.names)
        site.shows("rollout status web", "#1: DONE")
        yield fleet
        assert not any(secret in fleet.log(name) for name in fleet.names for secret in (OLD, NEW))


def leave_group(fleet):
    settings = fleet.config("h00")
    settings.write_text(re.sub(r"\[rollout\].*?\n\n", "", settings.read_text(), flags=re.S))


def runs(fleet, secret):
    wait_until(
        lambda: all(fleet.content(name).startswith(secret) for name in fleet.names), lambda: fleet.log("h01")
    )


def test_a_host_without_the_key_is_named_and_catches_up(site, fleet):
    line = site.ctl(f"secret seal {KEY}", OLD).strip()
    (file := site.folder / "keys.yaml").write_text(f"{KEY}: {line}\n")
    for command in (f"put {KEY} {line}", f"put {KEY} {line} --propose", f"apply {file} --yes"):
        assert re.search(
            r"key pair \w{16} on h01: run `etcd-py-agent secret add", site.ctl(command, status=7)
        )
    assert "on h01" in fleet.run("h00", "put", f"{KEY}={line}").stderr
    assert site.value() == "plain"

    site.ctl(f"put {KEY} {line} --force")
    site.shows("fleet", f"h01.*FAILED(?s:.*)sealed value: {KEY} .* this host lacks it")
    assert re.search(f"warning: {KEY} cannot be opened .* on h01\n", site.ctl("doctor", status=None))
    assert fleet.content("h01").startswith("plain")

    assert fleet.run("h01", "secret", "add", site.old).returncode == 0
    runs(fleet, OLD)
    site.shows("rollout status web", "DONE")
    assert "applied" in site.ctl(f"put {KEY} --seal --check --wait", NEW)
    runs(fleet, NEW)
    assert "cannot be opened" not in site.ctl("doctor", status=None)

    # A writer who may not read learns nothing from a right guess.
    answers = set()
    for guess in (NEW, OLD):
        file.write_text(f"{KEY}: {site.ctl(f'secret seal {KEY}', guess)}")
        answers.add(site.ctl(f"apply {file} --dry-run --check"))
    assert len(answers) == 1 and "which files change is not shown" in answers.pop()

    fleet.signal("h01", signal.SIGTERM)
    site.shows("doctor", "1 of 2 agents are stopped")
    site.ctl(f"put {KEY} --seal", NEW)


def test_a_key_pair_is_replaced_without_a_reload_and_releases_no_stopped_value(site, fleet):
    fleet.run("h01", "secret", "add", site.old)
    site.ctl("put /app/other --seal", NEW)
    site.ctl(f"put {KEY} --seal --wait", OLD)
    with Client(site.url) as client:
        good = client.get(KEY)
    reloads, new = len(fleet.events), site.keygen("new.key", "--replace")
    reseal = f"secret reseal /app/ --private-key {site.old} --yes"
    assert "on h00, h01" in site.ctl(reseal, status=7)
    for name in fleet.names:
        fleet.run(name, "secret", "add", new)
    assert "2 changes made" in site.ctl(f"{reseal} --wait")
    assert Keyring(new).open(KEY, site.value()) == OLD.encode() and len(fleet.events) == reloads
    assert re.search("no value has an old key pair\napplied", site.ctl(f"{reseal} --wait"))
    assert "has replaced" in site.ctl(f"revert /app/ --to {good.mod_revision} --yes", status=7)
    with Client(site.url) as client:
        site.ctl(f"revert /app/ --change {client.get(KEY).mod_revision} --yes --wait")
    assert site.value() == good.value.decode() and len(fleet.events) == reloads

    site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
    stopped = site.value()
    site.keygen("newest.key", "--replace")
    said = site.ctl(f"secret reseal /app/ --private-key {new} --yes", status=6)
    assert f"Skipped: {KEY}: its write waits or is stopped in group web" in said and site.value() == stopped
    site.ctl("rollout undo web --yes --keys")
    assert site.value() == good.value.decode()
    runs(fleet, OLD)


def test_the_hosts_tell_that_a_restored_public_key_was_replaced(site, fleet):
    record = "/_secrets/.public-keys/app/"
    before = site.value(record)
    fleet.run("h00", "secret", "add", site.keygen("new.key", "--replace"))
    site.shows("get /_agents/status/h00/app", "replaced_pairs")
    site.ctl(f"put {record} {before}")
    assert "has replaced: the store has an old public key" in site.ctl(f"put {KEY} --seal", OLD, status=7)


def test_an_undo_puts_back_no_value_that_a_host_cannot_open(site, fleet):
    fleet.run("h01", "secret", "add", site.old)
    site.ctl(f"put {KEY} --seal --wait", OLD)
    good = site.value()
    site.ctl(f"put {KEY} other --allow-plain --wait")
    with Client(site.url) as client:
        client.put("/_agents/status/old1/app", json.dumps({"state": "APPLIED", "keys": ["/app"]}))
    undo = "rollout undo web --yes --resource app --rollout 3 --keys"
    assert "on old1" in site.ctl(undo, status=1) and site.value() == "other"
    site.ctl(f"{undo} --force")
    assert site.value() == good


@pytest.mark.parametrize("option", ["--keys", "--no-keys"])
def test_an_undo_holds_although_the_undone_secret_was_sealed_again(site, fleet, option):
    fleet.run("h01", "secret", "add", site.old)
    site.ctl(f"put {KEY} --seal --wait", OLD)
    good = site.value()
    for _ in range(2):
        site.ctl(f"put {KEY} --seal --wait", NEW)
        assert "#3: DONE" in site.ctl("rollout status web --wait")
    site.ctl(f"rollout undo web --yes {option}")
    runs(fleet, OLD)
    assert "no template reads /app/other" in site.ctl("put /app/other 1 --wait", status=12)
    assert all(fleet.content(name).startswith(OLD) for name in fleet.names)
    if option == "--no-keys":
        site.ctl("rollout undo web --yes --resource app --rollout 3 --keys")
    assert site.value() == good


def test_an_undo_keeps_a_later_secret_of_the_same_length(site, fleet):
    fleet.run("h01", "secret", "add", site.old)
    for secret in (OLD, NEW, NEW[::-1]):
        site.ctl(f"put {KEY} --seal --wait", secret)
    latest = site.value()
    said = site.ctl("rollout undo web --yes --resource app --rollout 3 --keys", status=1)
    assert "written after rollout app #3" in said and site.value() == latest


def test_an_older_or_stopped_agent_counts_as_unable(site):
    with Client(site.url) as client:
        client.put("/_agents/status/old1/app", json.dumps({"state": "APPLIED", "keys": ["/app/db"]}))
    said = site.ctl("put /app/db/password --seal", OLD, status=7)
    assert "on old1" in said and "after an upgrade" in said and "fleet --forget" in said
    assert "has no --seal" in site.ctl("txn", f"\nput /app/a {OLD} --seal\n\n\n", status=3)
    site.ctl("put /app/dbs --seal", OLD)


def test_a_sealed_value_is_not_copied_edited_or_misplaced(site):
    site.ctl("put /app/staging/password --seal", OLD)
    site.ctl("put /app/staging/user blue")
    assert "opens only under that name" in site.ctl("copy /app/staging/ /app/live/ --yes", status=7)
    site.ctl("copy /app/staging/ /app/live/ --exclude password --yes")
    line = site.value("/app/staging/password")
    assert "was sealed for /app/staging/password" in site.ctl(f"put /app/live/password {line}", status=7)
    assert "put --seal" in site.ctl("edit /app/staging/password", status=1)
    plain = write(site, "a.yaml", "/app/staging/password: plain")
    assert "would become plain text" in site.ctl(f"apply {plain} --dry-run", status=7)
    assert "no prefix of /application/a has a public key" in site.ctl("put /application/a --seal", OLD, 1)


def write(site, name, text):
    (path := site.folder / name).parent.mkdir(exist_ok=True)
    path.write_bytes(text.encode())
    return path


def test_a_pipeline_pins_the_public_key(site):
    pin = write(site, "app.pub", site.ctl("secret list"))
    assert site.ctl("secret list -w json").strip() == "{}"
    site.ctl(f"put {KEY} --seal --public-key {pin}", OLD)
    assert "has a public key already" in site.ctl("secret keygen /app/", status=1)
    site.keygen("new.key", "--replace")
    assert "but --public-key is" in site.ctl(f"put {KEY} --seal --public-key {pin}", NEW, status=1)
    offline = run_ctl("", "secret", "seal", KEY, "--public-key", str(pin), stdin=NEW.encode())
    assert Keyring(site.old).open(KEY, offline.stdout) == NEW.encode()


def test_files_are_sealed_anew_and_keep_all_other_bytes(site):
    line = site.ctl(f"secret seal {KEY}", OLD).strip()
    text = '\ufeff# the database\r\nvalue: "{}"  # sealed\r\nport: 80\r\n'
    file, hidden = (write(site, f"git/{name}", text.format(line)) for name in ("app.yaml", ".app.swp"))
    write(site, "git/cut.yaml", f"a: 1\nb: {line[:-9]}\n")
    new = site.keygen("new.key", "--replace")
    said = site.ctl(f"secret reseal /app/ --private-key {site.old} --files {file.parent} --yes", status=6)
    assert "cut.yaml:2: the sealed value is damaged" in said
    resealed = file.read_bytes().decode().split('"')[1]
    assert file.read_bytes().decode() == text.format(resealed) and line in hidden.read_text()
    assert Keyring(new).open(KEY, resealed) == OLD.encode()
    assert "has no sealed value" in site.ctl(f"secret reseal /ap/ --private-key {site.old}", status=1)


def test_a_line_is_not_sealed_anew_after_an_emergency_change_of_its_key(site):
    line = site.ctl(f"secret seal {KEY}", OLD).strip()
    file = write(site, "git/app.yaml", f"value: {line}\n")
    site.ctl(f"put {KEY} --seal", NEW)
    site.keygen("new.key", "--replace")
    reseal = f"secret reseal /app/ --private-key {site.old} --files {file.parent} --yes"
    assert "the store has another value" in site.ctl(reseal, status=6) and line in file.read_text()
    stored = site.ctl(f"get {KEY} --print-value-only").strip()
    file.write_text(f"value: {stored}\n")
    site.ctl(reseal)
    assert stored not in file.read_text()


def test_a_host_without_a_group_answers_the_wait_of_a_reseal(site, tmp_path):
    """No file changes, so the host has no reason of its own to report before the minute is over."""
    with AgentFleet(tmp_path, 1, [site.url]) as fleet:
        leave_group(fleet)
        resource = tmp_path / "h00/conf.d/app.toml"
        resource.write_text(resource.read_text().replace("[[template]]", '[[template]]\nmode = "0600"'))
        fleet.run("h00", "secret", "add", site.old)
        site.ctl(f"put {KEY} --seal", OLD)
        fleet.start("h00")
        site.shows("fleet", "APPLIED")
        fleet.run("h00", "secret", "add", site.keygen("new.key", "--replace"))
        said = site.ctl(f"secret reseal /app/ --private-key {site.old} --yes --wait --timeout 45s")
        assert "applied: " in said and "web" not in site.ctl("get --prefix /_agents/rollout/ --keys-only")


def test_a_stopped_secret_stays_stopped_when_it_is_sealed_again(site, fleet):
    fleet.run("h01", "secret", "add", site.old)
    site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
    runs(fleet, "plain")
    reloads = len(fleet.events)
    site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
    assert len(fleet.events) == reloads
    site.ctl(f"put {KEY} --seal --retry --wait", f"BAD {NEW}", status=8)
    assert len(fleet.events) > reloads
    site.ctl(f"put {KEY} --seal --wait", NEW)
    runs(fleet, NEW)


def commit(site, secret, options="", status=0, beside=LOGIN):
    """Apply a file that seals the secret anew, and has a plain key beside it."""
    line = site.ctl(f"secret seal {KEY}", secret).strip()
    file = write(site, "keys.yaml", f"{KEY}: {line}\n{beside}\n")
    return site.ctl(f"apply {file} --yes --wait {options}", status=status)


def test_a_commit_with_a_stopped_secret_stays_out_as_a_whole(site, fleet):
    fleet.run("h01", "secret", "add", site.old)
    site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
    runs(fleet, "plain")
    reloads = len(fleet.events)
    commit(site, f"BAD {NEW}", status=8)
    assert "/app/login" in site.ctl("rollout status web", status=None) and len(fleet.events) == reloads
    commit(site, f"BAD {NEW}", "--retry", status=8)
    assert len(fleet.events) > reloads
    commit(site, NEW)
    runs(fleet, NEW)


@pytest.fixture
def keyless(site, tmp_path):
    """A group whose coordinator, h00, reads other keys and has no private key. A secret is stopped on h01."""
    with AgentFleet(tmp_path, 2, [site.url]) as fleet:
        other, own = (tmp_path / f"{name}/conf.d/app.toml" for name in fleet.names)
        own.write_text(own.read_text().replace("[[template]]", '[[template]]\nmode = "0600"'))
        other.write_text(other.read_text().replace('"app"', '"other"').replace('"/app"', '"/other"'))
        (tmp_path / "h00/templates/app.j2").write_text("{{ getv('/other/value') }}\n")
        fleet.run("h01", "secret", "add", site.old)
        site.ctl("put /other/value plain")
        site.ctl(f"put {KEY} --seal", OLD)
        fleet.start("h00")
        site.shows("get /_agents/rollout/web/coordinator", "h00")
        fleet.start("h01")
        wait_until((tmp_path / "h01/app.conf").exists, lambda: fleet.log("h01"))
        site.ctl(f"put {KEY} --seal --wait --timeout 20s", OLD)
        site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
        yield fleet


@pytest.mark.parametrize(("beside", "has_ended"), [("", False), (LOGIN, False), (LOGIN, True)])
def test_a_coordinator_without_the_private_key_lets_no_stopped_secret_out(site, keyless, beside, has_ended):
    if has_ended:  # The stopped write outlasts its rollout.
        site.ctl("rollout undo web --resource app --yes --no-keys")
        site.ctl("rollout resume web", status=None)
        site.ctl("put /app/later 1")
    reloads, good = len(keyless.events), keyless.content("h01")
    said = commit(site, f"BAD {NEW}", status=8, beside=beside)
    assert len(keyless.events) == reloads
    advice = re.search(r"next: etcd-pyctl (.*)", said)[1]
    site.ctl(advice)
    site.ctl("rollout status web --wait")
    assert not site.value("/app/login"), "the commit is dropped as a whole"
    assert Keyring(site.old).open(KEY, site.value()) == OLD.encode() and keyless.content("h01") == good


def test_a_coordinator_without_the_private_key_lets_a_correction_out(site, keyless):
    site.ctl(f"put {KEY} --seal --wait", NEW)
    assert keyless.content("h01").startswith(NEW)


def test_a_coordinator_without_the_private_key_accepts_a_revert(site, keyless):
    with Client(site.url) as client:
        site.ctl(f"revert /app/ --change {client.get(KEY).mod_revision} --yes --wait")
    site.ctl(f"put {KEY} --seal --wait", NEW)


def test_an_edit_without_a_change_does_not_report_a_stopped_value_as_applied(site, fleet, monkeypatch):
    monkeypatch.setenv("VISUAL", "true")
    fleet.run("h01", "secret", "add", site.old)
    edit = f"secret edit {KEY} --private-key {site.old} --wait"
    for put, command, value in (("put", f"edit {KEY} --wait", "text"), ("put --seal", edit, NEW)):
        site.ctl(f"{put} {KEY} --wait", f"BAD {value}", status=8)
        assert "not changed" in site.ctl(command, status=8)
        site.ctl(f"{put} {KEY} --wait", value)
        assert "not changed" in site.ctl(command)


@pytest.fixture(params=["group", "alone"])
def opening(request, site, tmp_path):
    """A host that has the private key, with or without a group."""
    with AgentFleet(tmp_path, 1, [site.url]) as fleet:
        if request.param == "alone":
            leave_group(fleet)
        resource = tmp_path / "h00/conf.d/app.toml"
        resource.write_text(resource.read_text().replace("[[template]]", '[[template]]\nmode = "0600"'))
        (tmp_path / "h00/templates/app.j2").write_text("{{ getv('/app/value') }} {{ getv('/app/login') }}\n")
        fleet.run("h00", "secret", "add", site.old)
        site.ctl(f"put {KEY} --seal", OLD)
        site.ctl("put /app/login root")
        fleet.start("h00")
        site.shows("fleet", "APPLIED")
        site.ctl("put /app/login root --wait")
        yield fleet


def test_a_commit_is_a_fix_only_if_its_secret_is_new(site, opening):
    """The pipeline seals its secret at each run, so each commit has another text."""
    commit(site, f"BAD {NEW}", status=8)
    reloads = len(opening.events)
    commit(site, f"BAD {NEW}", status=8)
    assert len(opening.events) == reloads
    commit(site, NEW)
    assert opening.content("h00") == f"{NEW} ann\n"


def test_a_fix_of_a_plain_key_takes_the_resealed_secret_along(site, opening):
    commit(site, NEW, status=8, beside="/app/login: BAD")
    reloads = len(opening.events)
    commit(site, NEW, status=8, beside="/app/login: BAD")
    assert len(opening.events) == reloads
    commit(site, NEW)
    assert opening.content("h00") == f"{NEW} ann\n"


def test_a_change_of_a_key_that_was_never_rolled_back_is_no_fix(site, opening):
    site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
    reloads = len(opening.events)
    for login in ("ann", "bob"):
        commit(site, f"BAD {NEW}", status=8, beside=f"/app/login: {login}")
    assert len(opening.events) == reloads
    commit(site, NEW, beside="/app/login: bob")
    assert opening.content("h00") == f"{NEW} bob\n"


def test_a_text_that_no_host_can_open_ends_no_stop(site, opening):
    site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
    reloads, new = len(opening.events), site.keygen("new.key", "--replace")
    site.ctl(f"put {KEY} --seal --force --wait", f"BAD {NEW}", status=8)
    opening.run("h00", "secret", "add", new)
    site.shows("get /_agents/status/h00/app", "replaced_pairs")
    site.ctl(f"put {KEY} --seal --wait", f"BAD {NEW}", status=8)
    assert len(opening.events) == reloads
    site.ctl(f"put {KEY} --seal --wait", NEW)


def test_a_new_sealing_is_compared_when_its_only_reader_returns(site, keyless):
    keyless.signal("h01", signal.SIGTERM)
    wait_until(lambda: not is_locked(str(keyless.folder / "h01/state")), "the end of its agent")
    site.shows("doctor", "1 of 2 agents are stopped")
    reloads = len(keyless.events)
    site.ctl(f"put {KEY} --seal", f"BAD {NEW}")
    keyless.start("h01")
    site.shows("fleet", r"h01 +yes +app +(ROLLED_BACK|APPLIED)")
    site.ctl(f"put {KEY} --ignore-value --wait", status=8)
    assert len(keyless.events) == reloads
