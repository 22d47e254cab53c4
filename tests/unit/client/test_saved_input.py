"""Standard input and PEM files as Windows saves them: with a byte order mark, or in UTF-16."""

from __future__ import annotations

from pathlib import Path

import bcrypt
import pytest
from click.testing import CliRunner

from etcd_agent.store import follower
from etcd_client.certificates import CertificateError, pem
from etcd_client.connection.tls import Tls
from etcd_common.textfiles import TextError, parse_json
from etcd_common.textfiles.toml_text import parse_toml
from etcd_common.textfiles.yaml_text import compose_yaml
from etcd_server.config.settings import ConfigError
from etcd_server.startup.token_keys import signed_tokens
from etcd_server.storage.directory import root_password
from etcd_server.utl.root_password import reset_root_password
from tests.ctl import run_ctl

NO_SERVER = "http://127.0.0.1:1"


def test_a_mark_is_no_part_of_the_new_password_of_root(monkeypatch: pytest.MonkeyPatch) -> None:
    written: list[root_password.Reset] = []
    monkeypatch.setattr(root_password, "write", lambda _, reset: written.append(reset))
    CliRunner().invoke(reset_root_password, ["--data-dir", "d"], input="\ufeff密码\r\n".encode())
    assert bcrypt.checkpw("密码".encode(), written[0].password_hash.encode())


@pytest.mark.parametrize(
    ("line", "reason"),
    [("\ufeff\r\n".encode(), "expected 1 to 72"), ("secret\r\n".encode("utf-16"), "not UTF-8")],
)
def test_an_unusable_password_of_root_is_refused(line: bytes, reason: str, tmp_path: Path) -> None:
    done = CliRunner().invoke(reset_root_password, ["--data-dir", str(tmp_path)], input=line)
    assert done.exit_code == 2 and reason in done.stderr


@pytest.mark.parametrize(("command", "line"), [("watch -i", "progress\r\n"), ("txn", "\r\nget a\r\n")])
def test_commands_on_standard_input(command: str, line: str) -> None:
    plain, marked, wide = (
        run_ctl(NO_SERVER, *command.split(), stdin=line.encode(codec))
        for codec in ("utf-8", "utf-8-sig", "utf-16")
    )
    assert marked == plain and "EOF" in plain.stderr
    assert wide.returncode == plain.returncode and wide.stderr != plain.stderr


@pytest.mark.parametrize("codec", ["utf-16", "utf-16-le", "utf-16-be"])
def test_pem_in_utf_16_is_refused_by_its_name(codec: str, tmp_path: Path) -> None:
    wide, plain = tmp_path / "wide.pem", tmp_path / "plain.pem"
    plain.write_text("-----BEGIN CERTIFICATE-----\r\n")
    wide.write_text(plain.read_text(), codec)
    for read in (
        lambda: pem.read_certificates(wide),
        lambda: pem.read_key(wide),
        lambda: pem.read_revocation_list(wide),
        Tls(ca_file=str(wide)).check_files,
        Tls(cert=(str(wide), str(plain))).check_files,
        Tls(cert=(str(plain), str(wide))).check_files,
        lambda: signed_tokens(f"jwt,sign-method=RS256,priv-key={wide}"),
    ):
        with pytest.raises((CertificateError, ConfigError, ValueError), match=r"wide.pem.*: .*PEM"):
            read()


@pytest.mark.parametrize("parse", [parse_json, parse_toml, compose_yaml])
def test_a_fence_of_markdown_is_named(parse) -> None:
    with pytest.raises(TextError, match=r"line 2: .* fence of Markdown"):
        parse("\n```text\n{}\n```\n")


def test_an_empty_file_of_keys_is_named(tmp_path: Path) -> None:
    (tmp_path / "app.yaml").touch()
    assert "app.yaml: has no keys" in run_ctl(NO_SERVER, "apply", str(tmp_path)).stderr


@pytest.mark.parametrize(("text", "warnings"), [("secret\n", 0), ("secret \n", 1), ("secret\n  \n", 1)])
def test_the_agent_names_spaces_in_its_password(text: str, warnings: int, tmp_path: Path, caplog) -> None:
    (path := tmp_path / "password").write_text(text)
    assert {follower._password(str(path)) for _ in range(2)} == {text.rstrip("\n")}
    assert caplog.text.count("they are a part of it") == warnings
