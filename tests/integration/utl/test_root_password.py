"""`etcd-pyutl reset-root-password`: the way back from a lost password."""

from __future__ import annotations

import io
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from etcd_server.utl.root_password import reset_root_password
from tests import markdown
from tests.integration.recovery_support import V2_ROOT, Gateway, Host, Site, fill
from tests.live import LiveServer, assert_one_line
from tests.waiting import wait_until

DONE, REFUSED = "reset the password of root", "the password of root was not reset"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path, frozenset({"users", "v2-users"}))
    yield site
    site.kill()


def accepts(gateway: Gateway, password: str) -> bool:
    return gateway.attempt("auth/authenticate", "", name="root", password=password).ok


def reset(site: Site, host: Host, cluster: list[Host], *options: str) -> dict[str, str]:
    """The line of the log with the result."""
    assert host.stop() == 0
    site.run("etcd-pyutl", "reset-root-password", "--data-dir", host.data_dir, *options, text="new 密码\r\n")
    before = len(host.log)
    site.start([host], cluster)
    (line,) = wait_until(lambda: [each for each in host.log[before:] if each["msg"] in (DONE, REFUSED)], "it")
    assert not (host.data_dir / "root-password").exists()
    return line


def test_one_member_gives_the_cluster_a_new_password(site: Site) -> None:
    first, second, third = site.voters
    site.start(site.voters, site.voters)
    fill(first.gateway, site.features)

    assert reset(site, third, site.voters)["msg"] == DONE
    for host in site.voters:
        assert accepts(host.gateway, "new 密码")
        assert not accepts(host.gateway, "password of root")
    assert first.gateway.attempt("auth/user/list", first.gateway.token).status_code == 401
    assert second.gateway.log_in("app")
    assert third.gateway.request("GET", "/v2/auth/users", auth=V2_ROOT).ok

    assert reset(site, third, site.voters, "--v2")["msg"] == DONE
    assert third.gateway.request("GET", "/v2/auth/users", auth=(b"root", "new 密码".encode())).ok
    assert third.gateway.request("GET", "/v2/auth/users", auth=V2_ROOT).status_code == 401


def test_the_request_outlasts_a_start_without_a_quorum(site: Site) -> None:
    first = site.voters[0]
    site.start(site.voters, site.voters)
    fill(first.gateway, site.features)
    site.kill()
    (block,) = markdown.blocks(
        markdown.section(markdown.read("docs/how-to/security.md"), "A lost password of root")
    )
    (command,) = [line for line in block.text.splitlines() if "etcd-pyutl" in line]
    site.run(*command.replace("/var/lib/etcd-py", str(first.data_dir)).split()[1:], text="new")
    before = first.output.count("serving peer traffic")
    first.begin(site.voters)
    wait_until(lambda: first.output.count("serving peer traffic") > before, "the start")
    first.kill()
    site.start([first], site.voters, "--force-new-cluster")
    wait_until(lambda: DONE in first.output, "the new password")
    assert accepts(first.gateway, "new")


def test_a_reset_that_cannot_work_says_why(site: Site) -> None:
    host = site.voters[0]
    site.start([host], [host])
    assert "for that of the v2 API, add --v2" in reset(site, host, [host])["error"]
    host.gateway.call("auth/user/add", name="root", options={"no_password": True})
    assert "issue a client certificate" in reset(site, host, [host])["error"]
    assert "the v2 API has no user root" in reset(site, host, [host], "--v2")["error"]


@pytest.mark.parametrize("content", [b"", b"v3 no-hash\n", b"\xff\xfe"])
def test_a_damaged_request_stops_the_start(tmp_path: Path, content: bytes) -> None:
    with LiveServer(tmp_path) as server:
        (server.data_dir / "root-password").write_bytes(content)
    assert_one_line(server.run_to_the_end().stderr, "root-password: expected a file of 'etcd-pyutl reset")


def attempt(folder: Path, password: bytes):
    return CliRunner().invoke(reset_root_password, ["--data-dir", str(folder)], input=io.BytesIO(password))


def test_wrong_input_writes_nothing(tmp_path: Path) -> None:
    assert "expected the data directory of a member" in str(attempt(tmp_path, b"new").exception)
    (tmp_path / "identity").touch()
    for password in (b"", b"\n", b"x" * 73):
        assert "expected 1 to 72" in attempt(tmp_path, password).output
    assert os.listdir(tmp_path) == ["identity"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can write files for another user")
def test_only_the_members_user_can_read_the_request(tmp_path: Path) -> None:
    (tmp_path / "identity").touch()
    os.chown(tmp_path, 65534, 65534)
    assert attempt(tmp_path, b"new").exit_code == 0
    found = (tmp_path / "root-password").stat()
    assert (found.st_uid, found.st_mode & 0o777) == (65534, 0o600)
