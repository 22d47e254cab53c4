"""Invitations and profiles, on a member with TLS and users that was set up by hand."""

import json
import os
import queue
import random
import signal
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace

import pytest
from click.testing import CliRunner

from etcd_agent.cli.main import cli as agent_cli
from etcd_agent.config.agent_file import load
from etcd_agent.errors import StoreError
from etcd_agent.store.expiry import expiries
from etcd_agent.store.follower import Follower, Store
from etcd_agent.store.members import known_nodes
from etcd_client import PermissionDenied, Unauthenticated
from etcd_ctl.settings import taken
from etcd_fleet.setup import SetupError, profiles
from etcd_fleet.setup.accounts import record_key
from etcd_fleet.setup.invitation import Invitation, Kind, decode
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.limits import with_agent_limits
from tests.markdown import read
from tests.servers import EtcdPy, free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    """Runs a command as root."""
    folder = tmp_path_factory.mktemp("member")
    issuer, server, url = Issuer(folder), EtcdPy(folder), f"https://127.0.0.1:{free_ports(1)[0]}"
    cert, key = issuer.issue("m1")
    server.add_flags("--listen-client-urls", f"{server.url},{url}", "--advertise-client-urls", url)
    server.add_flags("--cert-file", cert, "--key-file", key, "--bcrypt-cost", "4")
    with server:
        run_ctl(server.url, "user", "add", "root:secret")
        run_ctl(server.url, "auth", "enable")
        yield lambda line: run_ctl(url, "--cacert", issuer.ca, "--user", "root:secret", *line.split())


@pytest.fixture(autouse=True)
def _home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


def person(line, stdin=""):
    return run_ctl("", *line.split(), stdin=stdin.encode())


def test_an_operator_from_invitation_to_revocation(admin):
    replaced, text = (admin("invite operator ann --write /nginx/").stdout for _ in range(2))
    assert "replaced" in person("join", replaced).stderr
    for _ in range(2):
        assert person("join", text).stderr == ""
    assert os.stat(profiles.path_of("default")).st_mode & 0o777 == 0o600
    assert "was used" in person("join --profile thief", text).stderr
    assert "is in use" in admin("invite operator ann").stderr
    assert person("put /nginx/a 1").stdout == "OK\n"
    for line in ("put /nginx-old 1", "get /other", "invite operator eve --admin"):
        assert "permission denied" in person(line).stderr
    admin("grant ann --read /pay/")
    assert person("get /pay/a").returncode == 0
    assert admin("revoke operator ann").returncode == 0
    assert "authentication failed" in person("get /nginx/a").stderr
    assert "revoked" in person("join", text).stderr


def test_without_timers_the_advised_command_ends_an_invitation(admin):
    invited = admin("invite operator bea --write /nginx/")
    person("join", invited.stdout)
    assert admin(invited.stderr.split("`")[1].removeprefix("etcd-pyctl ")).returncode == 0
    assert "invitation-operator-bea" not in admin("user list").stdout
    assert person("put /nginx/a 1").stdout == "OK\n"
    assert "is in use" in admin("invite operator bea").stderr


def test_a_person_is_told_what_to_grant(admin, monkeypatch):
    monkeypatch.setattr("etcd_fleet.operator.plans._ANSWER_S", 1)
    person("join", admin("invite operator emil --write /shop/").stdout)
    admin("put /_agents/rollout/shop/state/app {}")  # A host has joined the group.
    assert admin("rollout halt shop").returncode == 0
    for line in ("put /shop/x 1 --check", "rollout resume shop --retry"):
        advice = person(line).stderr.split("`")[1]
        assert admin(advice.removeprefix("etcd-pyctl").replace("USER", "emil")).returncode == 0
        assert "denied" not in person(line).stderr
    assert "denied" not in person("put /shop/x 1 --wait --timeout 1ms").stderr
    assert "denied" in person("get --prefix /_agents/plan/request/").stderr
    admin("invite agent namesake --group emil")
    assert "both a group and a person" in admin("grant emil --read /pay/").stderr


def test_revoking_an_administrator_names_the_open_invitations(admin):
    person("join", admin("invite operator boss --admin").stdout)
    for line in ("operator carl --admin", "agent spare --shared --group spare"):
        person(f"invite {line}")
    printed = admin("revoke operator boss").stdout
    assert "revoke operator carl\n" in printed and "revoke agent spare\n" in printed
    assert admin("revoke agent spare").stdout == "revoked the agent spare\n"


def test_the_watch_of_a_revoked_person_ends_with_an_error(admin):
    person("join", admin("invite operator dora --read /shop/").stdout)
    with ThreadPoolExecutor() as pool, profiles.load(profiles.path_of("default")).client() as client:
        with client.watch("/shop/x") as watch:
            batch = pool.submit(next, watch)
            wait_until(lambda: watch.connected, "the watch")
            admin("revoke operator dora")
            assert isinstance(batch.exception(WAIT_S), Unauthenticated)
        with client.watch("/shop/x") as later:
            assert isinstance(pool.submit(next, later).exception(WAIT_S), Unauthenticated)


def test_a_host_with_resources_is_told_of_accept_cluster(admin, tmp_path):
    def join(name):
        words = ["--config", str(tmp_path / "agent.toml"), "join", "--force"]
        text = admin(f"invite agent {name} --group moved").stdout
        return CliRunner().invoke(agent_cli, words, input=text, catch_exceptions=False).output

    assert "accept-cluster" not in join("before")
    (tmp_path / "conf.d").mkdir(exist_ok=True)
    (tmp_path / "conf.d/a.toml").write_text(
        f'[resource]\nlayers = ["/a"]\n[[template]]\ncontents = "a"\ndest = "{tmp_path}/a"\n'
    )
    assert "accept-cluster" in join("after")


def test_an_expired_invitation_loses_its_user_and_frees_the_name(admin):
    text = admin("invite operator late --ttl 1s").stdout
    wait_until(lambda: not admin(f"get {record_key('late')}").stdout, "the lease expires")
    assert "expired" in person("join", text).stderr
    admin("invite operator other")
    assert "invitation-late" not in admin("user list").stdout
    assert person("join", admin("invite operator late").stdout).returncode == 0


def test_refusals_change_nothing(admin, tmp_path, monkeypatch):
    text = admin("invite operator bob").stdout
    closed = replace(
        decode(text.encode(), Kind.OPERATOR), endpoints=[f"https://127.0.0.1:{free_ports(1)[0]}"]
    )
    assert "port is open" in person("join", closed.encode()).stderr
    assert "truncated" in person("join", text[:-20]).stderr
    assert "etcd-py-agent join" in person("join", admin("invite agent a --group g").stdout).stderr
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda now=time.time: now() + 1800)
        assert "clock of this host differs" in person("join", text).stderr
    assert not list(tmp_path.iterdir())
    assert person("join", text).returncode == 0
    admin("user add manual:secret")
    assert "is in use" in admin("invite operator manual").stderr
    assert "reserved" in admin("revoke operator root").stderr


def test_a_profile_serves_only_its_own_endpoints():
    profiles.Profile(("https://127.0.0.1:1",), "ca.crt", "ann", "secret").save(profiles.path_of("own"))
    profiles.choose("own")
    assert taken({}).password == taken({"endpoints": "127.0.0.1:1"}).password == "secret"
    for options in (
        {"endpoints": "127.0.0.1:1,127.0.0.1:2"},
        {"endpoints": "http://127.0.0.1:1"},
        {"discovery_srv": "example.invalid"},
        {"insecure_skip_tls_verify": True},
        {"user": "bob"},
    ):
        assert taken(options).password is None


def test_hosts_share_an_invitation_and_are_told_what_to_grant(admin, tmp_path):
    text = admin("invite agent pool --shared --group web --read /nginx/").stdout
    for host in ("a", "b"):
        path = str(tmp_path / host / "agent.toml")
        CliRunner().invoke(agent_cli, ["--config", path, "join"], input=text, catch_exceptions=False)
        admin("invite operator sweeps")
    config = load(path)
    assert (
        round((expiries(config.credentials)[config.credentials.client_cakeys] - time.time()) / 86400) == 900
    )
    stale = replace(config, nodes=(*config.nodes, "https://127.0.0.1:1"))
    store = Store(stale)
    store.learn_members()
    assert store.nodes == known_nodes(stale) == config.nodes
    with pytest.raises(StoreError, match="`etcd-pyctl grant web --read /shop/`"):
        store.read(["/shop"])
    admin("put /shop/a 1")
    admin("grant web --read /shop/")
    assert "/shop/a" in store.read(["/shop", "/nginx"]).entries
    store.close()


def test_an_agent_follows_exactly_the_granted_keys(admin, tmp_path):
    path, text = str(tmp_path / "agent.toml"), admin("invite agent exact --group app --read /app/").stdout
    CliRunner().invoke(agent_cli, ["--config", path, "join"], input=text, catch_exceptions=False)
    config, seen = load(path), queue.SimpleQueue()
    store = Store(config)
    for key in ("/app-old/a", "/app.bak", "/app0"):
        admin(f"put {key} secret")
        with pytest.raises(PermissionDenied):
            store.client.get(key)
    follower = Follower(
        store,
        "/app",
        ["/app"],
        watch=True,
        retry=config.backend.retry,
        on_list=lambda snapshot: seen.put(sorted(snapshot.entries)),
        on_batch=lambda batch: batch.events and seen.put(batch.events[0].kv.key),
        on_trouble=lambda: seen.put("trouble"),
    )
    follower.start()
    try:
        assert seen.get(timeout=WAIT_S) == []
        for line, expected in (
            ("put /app/a 1", b"/app/a"),
            ("put /app 1", ["/app", "/app/a"]),
            ("put /app/b 1", b"/app/b"),
            ("del /app /app/b", ["/app/b"]),  # One revision changes the key and one below it.
        ):
            admin(line)
            assert seen.get(timeout=WAIT_S) == expected
        follower.stop()
        admin("revoke agent exact")
        with pytest.raises(StoreError, match="if it was revoked"):
            store.read(["/app"])
    finally:
        follower.stop()
        store.close()


def test_a_new_group_without_keys_is_pointed_out(admin):
    assert "group shpo is new" in admin("invite agent typo --group shpo").stderr
    assert "shpo" not in admin("invite agent typo --group shpo").stderr


def test_profiles_are_saved_chosen_and_removed(admin):
    for name in ("one", "two"):
        assert admin(f"profile save {name}").returncode == 0
    assert "exists" in admin("profile save one").stderr
    assert person("profile use two").returncode == 0
    assert person("profile use three").returncode != 0
    listed = person("profile list").stdout.splitlines()
    assert [line.partition(" at ")[0] for line in listed] == ["  one: root", "* two: root"]
    assert person("put /saved 1").stdout == "OK\n"
    assert person("profile remove two").returncode == 0
    assert person("profile list").stdout.splitlines() == listed[:1]
    assert "no profile two" in person("profile remove two").stderr


def test_damage_never_yields_another_invitation():
    invitation = Invitation(Kind.AGENT, "web1", ["https://127.0.0.1:1"], "CA", "password", "key")
    text, chance = invitation.encode(), random.Random(1)
    assert decode(f"{text[:70]}\r\n {text[70:]}\r\n".encode("utf-8-sig"), Kind.AGENT) == invitation
    with pytest.raises(SetupError, match="not UTF-8 at byte 0"):
        decode(text.encode("utf-16"), Kind.AGENT)
    content = text.encode()
    for at in range(len(content)):
        with pytest.raises(SetupError):
            decode(content[:at], Kind.AGENT)
        try:
            assert decode(content[:at] + chance.randbytes(1) + content[at + 1 :], Kind.AGENT) == invitation
        except SetupError as error:
            assert "invit" in str(error)


def test_only_a_new_group_gets_the_default_policy_and_only_people_change_it(admin, tmp_path):
    admin('put /_agents/rollout/existing/state/app {"number":1}')
    assert "policy" not in admin("invite agent e1 --group existing").stderr
    assert "nobody; this is the default" in admin("group show existing").stdout
    invited = admin("invite agent f1 --group fresh --read /fresh/")
    page = read("docs/how-to/rollouts.md").split("```text\n")[1].partition("```")[0]
    assert textwrap.indent(page, "  ") in invited.stderr
    assert "policy" not in admin("invite agent f2 --group fresh").stderr
    assert "no host has ever joined" in admin("rollout halt fresh").stderr

    path = str(tmp_path / "agent.toml")
    CliRunner().invoke(agent_cli, ["--config", path, "join"], input=invited.stdout, catch_exceptions=False)
    with closing(Store(load(path))) as store, pytest.raises(PermissionDenied):
        store.client.put("/_agents/rollout/fresh", store.client.get("/_agents/rollout/fresh").value)

    person("join", admin("invite operator fay --group fresh").stdout)
    assert "--group existing" in person("group set existing --canary 1").stderr
    for wrong in ("", "--waves 50%,10%", "--canary 10%", "--reload-bake 1s", "--bake 1s --unset bake"):
        assert "expected" in person(f"group set fresh {wrong}").stderr
    assert person("group set fresh --waves 1:pause --bake 5m --unset on_failure -m careful").returncode == 0
    policy = json.loads(person("group show fresh --json").stdout)["policy"]
    assert policy.pop("by").startswith("fay@") and policy.pop("at")
    assert policy == {"canaries": 1, "waves": [{"pause": True}], "bake_s": 300, "concurrent_percent": 25}
    assert "canary 1, waves 1:pause, bake 5m0s" in person("group list").stdout
    assert "fay" in person(person("group show fresh").stdout.rpartition("etcd-pyctl")[2]).stdout


def test_an_invited_group_checks_counts_and_undoes_changes(admin, tmp_path, monkeypatch):
    admin("put /app/value old")
    with AgentFleet(tmp_path, 2, []) as fleet:
        for name, group in zip(fleet.names, ("checked --read /app/", "outside"), strict=True):
            path, folder = fleet.config(name), fleet.folder / name
            path.write_text(
                with_agent_limits(f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n')
            )
            text = admin(f"invite agent {name} --group {group}").stdout
            CliRunner().invoke(agent_cli, ["--config", str(path), "join"], input=text, catch_exceptions=False)
        admin("group set checked --bake 0s")
        fleet.start(*fleet.names)
        wait_until(
            lambda: all(word in admin("fleet").stdout for word in ("APPLIED", "UNKNOWN")), "the reports"
        )
        person("join", admin("invite operator gus --write /app/ --group checked --plans").stdout)
        silent = person("put /app/value unchecked --check")
        assert silent.returncode == 7 and "no answer from h01: it has not read" in silent.stderr
        fleet.signal("h01", signal.SIGTERM)
        wait_until(lambda: "1 alive" in admin("fleet").stdout, "the end of the agent")
        assert "add --allow-stopped" in person("put /app/value unchecked --check").stderr
        done = person("put /app/value new --check --wait --allow-stopped")
        assert (done.returncode, fleet.content("h00")) == (0, "new on h00\n") and "+new on h00" in done.stderr
        assert "hosts: 1 changed, 0 not affected, 1 without a running agent (h01)\n" in done.stderr
        admin("fleet --forget h01")
        assert person("del /app/value --check").returncode == 7
        person("put /app/unread 1")
        done = person("del --prefix /app/unr --check --wait")
        assert (done.returncode, done.stdout.split()[:2]) == (0, ["1", "applied:"])
        requests = admin("log /_agents/plan/group/").stdout
        assert "/checked/" in requests and "/outside/" not in requests

        assert person("put /app/value BAD --wait").returncode == 8
        assert (
            "same value was undone in group checked, as /app/value"
            in admin("copy /app/ /production/ --yes").stderr
        )
        assert "revision" in person("rollout undo checked --yes --keys").stderr
        assert admin("put /app/value old --wait").returncode == 0
        refusal = person("rollout undo checked --yes --keys").stderr
        assert "were reverted" in refusal and "by root" in refusal
        monkeypatch.setattr("etcd_fleet.commands.reviewing.is_interactive", lambda: True)
        named = refusal.rpartition("etcd-pyctl")[2] + " --no-keys"
        assert (
            "changes of root? [y/N]" in person(named, "n\n").stderr and fleet.content("h00") == "old on h00\n"
        )
        assert person(f"{named} --yes").returncode == 0
        wait_until(lambda: fleet.content("h00") == "new on h00\n", "the undo")

        (fleet.folder / "h00/templates/app.j2").write_text("{{")
        fleet.signal("h00", signal.SIGHUP)
        wait_until(lambda: "has refused its new configuration" in admin("fleet").stdout, "the report")


def test_resume_a_new_policy_and_a_revert_name_a_colleagues_change(admin, tmp_path, monkeypatch):
    # The tests share a store, in which another group has undone the value "old".
    before = json.loads(admin("put /app/value older -w json").stdout)["header"]["revision"]
    with AgentFleet(tmp_path, 2, []) as fleet:
        for name in fleet.names:
            path, folder = fleet.config(name), fleet.folder / name
            path.write_text(
                with_agent_limits(f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n')
            )
            text = admin(f"invite agent paused-{name} --group paused --read /app/").stdout
            CliRunner().invoke(agent_cli, ["--config", str(path), "join"], input=text, catch_exceptions=False)
        admin("group set paused --bake 0s")
        fleet.start(*fleet.names)
        person("join", admin("invite operator ida --write /app/ --group paused").stdout)
        wait_until(lambda: all(fleet.content(name).startswith("old") for name in fleet.names), "the files")
        assert admin("rollout status paused --wait").returncode == 0
        admin("group set paused --waves 1:pause")
        admin("put /app/value new")
        wait_until(lambda: "PAUSED" in person("rollout status paused").stdout, "the pause")

        monkeypatch.setattr("etcd_fleet.commands.reviewing.is_interactive", lambda: True)
        assert "changes of root? [y/N]" in person("group set paused --waves none", "n\n").stderr
        assert "1:pause" in person("group show paused").stdout
        assert person("rollout halt paused").returncode == 0
        assert "by root: /app/value" in person("rollout resume paused").stderr
        wait_until(lambda: "PAUSED" in person("rollout status paused").stdout, "the pause")
        assert "by root: /app/value" in person("group set paused --waves none --yes").stderr
        wait_until(lambda: all(fleet.content(name).startswith("new") for name in fleet.names), "the release")
    assert "by root" in person(f"revert /app/ --to {before} --dry-run").stderr
    assert "takes back" not in admin(f"revert /app/ --to {before} --dry-run").stderr


@pytest.mark.parametrize(("own_name", "expected"), [(None, "clone"), ("%H-blue", "clone-blue")])
def test_a_shared_invitation_drops_the_name_of_an_earlier_one(
    admin, tmp_path, monkeypatch, own_name, expected
):
    def join(words):
        text = admin(f"invite agent {words} --group imaged").stdout
        return CliRunner().invoke(agent_cli, ["--config", str(path), "join", "--force"], input=text).output

    path = tmp_path / "agent.toml"
    join("golden")
    admin("revoke agent golden")
    if own_name:
        path.write_text(path.read_text().replace('"golden"', f'"{own_name}"'))
    monkeypatch.setattr("socket.gethostname", lambda: "clone")
    assert f"reports as {expected}." in join("clones --shared")
    assert load(str(path)).host_id == expected
    admin("revoke agent clones")


def test_a_writer_seals_but_publishes_no_key_and_an_invitation_brings_the_private_key(admin, tmp_path):
    (key_file := tmp_path / "shop.key").write_text(admin("secret keygen /shop/").stdout)
    assert person("join", admin("invite operator sam --write /shop/").stdout).returncode == 0
    refused = person("secret keygen /shop/ --replace")
    assert "only an administrator" in refused.stderr and not refused.stdout
    assert person("put /shop/password --seal", "hunter2").stdout == "OK\n"

    plain = admin("invite agent sealed1 --group sealed --read /shop/").stdout
    assert not decode(plain.encode(), Kind.AGENT).private_keys
    text = admin(f"invite agent sealed1 --group sealed --read /shop/ --private-key {key_file}").stdout
    (path := tmp_path / "agent.toml").write_text(with_agent_limits(f'state_dir = "{tmp_path}/state"\n'))
    joined = CliRunner().invoke(agent_cli, ["--config", str(path), "join"], input=text)
    assert joined.exit_code == 0, joined.output
    (saved,) = (tmp_path / "agent.keys").iterdir()
    assert saved.read_text() == key_file.read_text() and saved.stat().st_mode & 0o777 == 0o600
    assert saved.read_text().split("\n")[3] not in admin("get --prefix /").stdout
