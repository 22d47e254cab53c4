"""What `setup` and `join` find out before they change anything. Booted machines run the temporary unit."""

import json
import os
import socket

import pytest

from etcd_client import Client
from etcd_client.certificates.cluster import Member
from etcd_fleet.setup import SetupError, host
from etcd_server.setup import checks, first_member, inside_unit, ports, unit
from tests.servers import EtcdPy, free_ports

NO_PROCESS = 0


@pytest.mark.parametrize(
    ("bound", "wanted", "is_in_the_way"),
    [("127.0.0.1", "127.0.0.1", True), ("127.0.0.2", "0.0.0.0", True), ("127.0.0.2", "localhost", False)],
)
def test_only_the_ports_of_other_processes_are_in_the_way(bound, wanted, is_in_the_way):
    (port,) = free_ports(1)
    urls = [f"https://{wanted}:{port}", "unix://socket:0"]
    with socket.create_server((bound, port)):
        ports.check_free(urls, os.getpid())
        if is_in_the_way:
            with pytest.raises(SetupError, match=f"another program listens on port {port}"):
                ports.check_free(urls, NO_PROCESS)
        else:
            ports.check_free(urls, NO_PROCESS)


def test_variables_of_drop_ins_count_and_files_override_them(tmp_path, monkeypatch):
    (tmp_path / "a.conf").write_text("ETCD_DATA_DIR=/of/file\n")
    (tmp_path / "unit").write_text(
        f"[Service]\nEnvironment=ETCD_CONFIG_FILE=/dropped\nEnvironment=\nEnvironmentFile=-{tmp_path}/*.conf\n"
        'Environment=ETCD_DATA_DIR=/of/unit "ETCD_ARCHIVE_DIR=/a b"\nEnvironment="open\n'
    )
    monkeypatch.setattr(host, "unit_property", lambda _, name: f"{tmp_path}/unit" * (name == "FragmentPath"))
    found = unit.inspect(Member("m1", ("127.0.0.1",)), [], firewall=False)
    assert found.variables == {"ETCD_DATA_DIR": "/of/file", "ETCD_ARCHIVE_DIR": "/a b"}


@pytest.fixture
def ask(tmp_path, monkeypatch, capsys):
    def ask(question, **settings):
        for name, value in {"data_dir": tmp_path / "data", **settings}.items():
            monkeypatch.setenv(f"ETCD_{name.upper()}", str(value))
        assert inside_unit.run(question) == 0
        return json.loads(capsys.readouterr().out)

    return ask


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("quota_backend_bytes", "missing"),
        ("audit_log", "{}/audit.log"),
        ("log_outputs", "stderr,{}/member.log"),
        ("client_crl_file", "{}"),
        ("auth_token", "jwt,sign-method=HS256,priv-key={}"),
    ],
)
def test_a_setting_that_would_fail_the_start(ask, tmp_path, setting, value):
    assert "http://localhost:2379" in ask("first-start")["listen_urls"]
    assert "missing" in ask("first-start", **{setting: value.format(tmp_path / "missing")})["problem"]


def test_the_data_of_a_member_with_an_alarm(ask, tmp_path, monkeypatch):
    with EtcdPy(tmp_path) as server, Client(server.url) as client:
        client.refuse_changes()
    found = ask("data", data_dir=server.data_dir)
    assert found == {"members": 1, "alarms": ["CORRUPT"]}
    monkeypatch.setattr(checks, "read_stored", lambda _: checks.Stored(**found))
    monkeypatch.setattr(first_member, "_is_secured", lambda *_: False)
    with pytest.raises(SetupError, match="the alarm CORRUPT"):
        first_member.check(unit.Unit(Member("m1", ("127.0.0.1",)), {}, [], []))
