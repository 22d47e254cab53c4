"""The login of a program, from its invitation to its revocation."""

import asyncio
import json
import os
import pwd
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from etcd_agent.cli.main import cli as agent_cli
from etcd_client import Client, PermissionDenied, Unauthenticated, Unreachable, aio
from etcd_client.connection import profiles as saved
from etcd_fleet.setup import profiles
from tests.integration.ctl import test_invitations
from tests.limits import expiring
from tests.servers import free_ports
from tests.waiting import WAIT_S

admin, person = test_invitations.admin, test_invitations.person
IS_ROOT = os.geteuid() == 0
OWNER = "nobody" if IS_ROOT else None
JOIN = f"join --owner {OWNER}" if OWNER else "join"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Where `JOIN` saves a login: root in the folder of the host's programs, others in their own."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
    monkeypatch.setattr(saved, "PROGRAMS", tmp_path / "programs")
    return saved.PROGRAMS if IS_ROOT else saved.folder()


@pytest.fixture
def invite(admin):
    return lambda words: admin(f"invite program {words}").stdout


def test_a_program_from_invitation_to_revocation(admin, invite, folder):
    joined = person(JOIN, invite("shop --read /shop/ --write /locks/shop/"))
    assert (joined.returncode, joined.stderr) == (0, "")
    assert 'Client.from_profile("shop")' in joined.stdout
    assert profiles.load(folder / "shop.json").password not in joined.stdout
    assert profiles.current() != "shop" and "shop: program-shop at" in person("profile list").stdout
    admin("put /shop/currency EUR")

    async def read():
        async with aio.Client.from_profile("shop") as client:
            return (await client.get("/shop/currency")).value

    assert asyncio.run(read()) == b"EUR"
    with Client.from_profile("shop") as client:
        with client.lock("/locks/shop/job"):
            assert client.get("/shop/currency").value == b"EUR"
        with pytest.raises(PermissionDenied):
            client.put("/shop/currency", "USD")
        admin("grant shop --read /prices/")
        assert client.get("/prices/a") is None
        for key in ("/pay/a", "/_agents/status/web1"):
            with pytest.raises(PermissionDenied):
                client.get(key)
        assert admin("revoke program shop").returncode == 0
        with pytest.raises(Unauthenticated):
            client.get("/shop/currency")
        assert person(JOIN, invite("shop --read /shop/")).returncode == 0
        assert client.get("/shop/currency").value == b"EUR"
    assert person("profile remove shop").returncode == 0
    assert not list(folder.iterdir())


def test_other_clients_log_in_as_join_prints_it(invite):
    printed = person(JOIN, invite("tool --write /tool/")).stdout
    (loading,) = (line.split(None, 1)[1] for line in printed.splitlines() if line.startswith("  etcdctl"))
    script = f"{loading}; {Path(sys.executable).with_name('etcd-pyctl')} put /tool/a 1"
    assert subprocess.check_output(["sh", "-c", script], timeout=WAIT_S) == b"OK\n"
    assert person("--profile tool put /tool/a 2").stdout == "OK\n"


def test_the_files_stay_with_their_owner_when_the_members_change(invite, folder):
    umask = os.umask(0o077)
    try:
        person(JOIN, invite("moved --read /shop/"))
    finally:
        os.umask(umask)
    path = folder / "moved.json"
    fields = json.loads(path.read_text())
    members = tuple(fields["endpoints"])
    path.write_text(json.dumps(fields | {"endpoints": [f"https://127.0.0.1:{free_ports(1)[0]}", *members]}))
    with Client.from_profile("moved") as client:
        assert client.get("/shop/a") is None and client.endpoints == members
    assert person("--profile moved member list").returncode == 0
    assert json.loads(path.read_text()) == fields
    owner_id = pwd.getpwnam(OWNER).pw_uid if OWNER else os.geteuid()
    for private in (path, folder / "moved.env"):
        assert (private.stat().st_uid, private.stat().st_mode & 0o777) == (owner_id, 0o600)
    assert folder.stat().st_mode & 0o777 == (0o755 if OWNER else 0o700)
    assert (folder / "moved.crt").stat().st_mode & 0o777 == 0o644


def test_a_copy_of_the_files_works_and_bad_ones_are_named(invite, folder, tmp_path):
    person(JOIN, invite("copied --read /shop/"))
    path = Path(shutil.move(folder, tmp_path / "mounted"), "copied.json")
    for given in (path, str(path)):
        with Client.from_profile(given) as client:
            assert client.get("/shop/a") is None
    replace(profiles.load(path), endpoints=(f"https://127.0.0.1:{free_ports(1)[0]}",)).save(path)
    with Client.from_profile(path, timeout_s=expiring(0.3)) as client, pytest.raises(Unreachable):
        client.get("/shop/a")
    with pytest.raises(ValueError, match="there is no profile copied"):
        Client.from_profile("copied")
    for text in ("", "[]", '{"endpoints": []}', '{"endpoints": ["a:1"], "ca_file": 1}'):
        path.write_text(text)
        with pytest.raises(ValueError, match="is damaged"):
            Client.from_profile(path)
    path.chmod(0o644)
    with pytest.raises(ValueError, match="open to other users"):
        Client.from_profile(path)


def test_a_refused_join_keeps_the_invitation_and_other_logins(admin, invite, folder):
    text = invite("careful")
    wrong = ["join --owner no-such-user", f"{JOIN} --profile member", *(["join"] if IS_ROOT else [])]
    assert all(person(line, text).returncode for line in wrong) and not folder.exists()
    assert "is for programs" in person("join --owner nobody", admin("invite operator pam").stdout).stderr
    for _ in range(2):
        assert person(JOIN, text).returncode == 0
    other = invite("other")
    assert "has other credentials" in person(f"{JOIN} --profile careful", other).stderr
    assert person(f"{JOIN} --profile careful --force", other).returncode == 0
    assert profiles.load(folder / "careful.json").user == "program-other"


def test_hosts_with_only_an_agent_share_an_invitation(admin, invite, folder, tmp_path):
    text, config = invite("pool --shared --read /shop/"), tmp_path / "agent.toml"
    for _ in range(2):
        shutil.rmtree(folder, ignore_errors=True)
        done = CliRunner().invoke(agent_cli, ["--config", str(config), *JOIN.split()], input=text)
        assert done.exit_code == 0 and not config.exists()
        with Client.from_profile("pool") as client:
            assert client.get("/shop/a") is None
    admin("invite operator chief --admin")
    assert "revoke program pool\n" in admin("revoke operator chief").stdout


def test_a_program_takes_no_name_from_a_group_or_a_person(admin, invite):
    admin("invite agent host --group twin")
    invite("twin")
    granted = admin("grant twin --read /a/")
    assert "granted to group-twin" in granted.stdout and "program-twin" in granted.stderr
    assert admin("grant program-twin --read /b/").stdout.count("granted to invited-program-twin") == 1
    assert admin("invite operator program-manager").returncode == 0
