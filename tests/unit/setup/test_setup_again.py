"""`etcd-py setup` and `join` with the files of an earlier run, and with addresses of other machines."""

import shutil
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from etcd_client.certificates.cluster import Member
from etcd_client.certificates.describe import hosts_of
from etcd_client.certificates.pem import read_certificates
from etcd_fleet.setup import SetupError, host
from etcd_server.setup import certificates, further_member, unit


@pytest.fixture
def unit_at(tmp_path, monkeypatch):
    for module, names in (
        (certificates, ("CA_FOLDER", "FOLDER")),
        (further_member, ("CA_FOLDER", "MEMBER_PROFILE")),
        (unit, ("SETTINGS",)),
    ):
        for name in names:
            monkeypatch.setattr(module, name, tmp_path / name / name)
            (tmp_path / name).mkdir(exist_ok=True)
    monkeypatch.setattr(unit, "_UNITS", tmp_path)
    monkeypatch.setattr(shutil, "chown", Mock())
    monkeypatch.setattr(host, "run", Mock())

    def unit_at(*hosts, metrics_from=()):
        variables = {"ETCD_DATA_DIR": str(tmp_path / "data")}
        return unit.Unit(Member("m1", hosts), variables, [], host.networks(metrics_from))

    return unit_at


@pytest.mark.parametrize(("address", "is_kept"), [("10.0.0.1", True), ("10.0.0.2", False)])
def test_names_are_kept_unless_the_member_has_moved(unit_at, address, is_kept):
    now = datetime.now(UTC)
    certificates.create_missing_cas(now)
    for hosts in (("10.0.0.1", "etcd.example.com"), (address,)):
        certificates.install(unit_at(*hosts).member, "etcd-py", now)
    names = hosts_of(read_certificates(certificates.FOLDER / "server.crt")[0])
    assert address in names and ("etcd.example.com" in names) == is_kept


def test_the_metrics_stay_on_the_network(unit_at, tmp_path):
    for sources, address in (([], "127.0.0.1"), (["10.0.0.4"], "0.0.0.0"), ([], "0.0.0.0")):
        unit_at("10.0.0.1", metrics_from=sources).write_drop_ins()
        assert f"=http://{address}:2381\n" in (tmp_path / "etcd-py.service.d/setup.conf").read_text()


@pytest.mark.parametrize(("second", "address"), [("203.0.113.5", "0.0.0.0"), ("127.0.0.2", "127.0.0.2")])
def test_a_member_does_not_listen_on_the_address_of_a_load_balancer(unit_at, second, address):
    assert unit_at("m1.example.com", second).flags()["listen-peer-urls"] == f"https://{address}:2380"


@pytest.mark.parametrize(
    ("found", "left"), [("identity state.db .keep", ".keep"), ("backup.db", "backup.db")]
)
def test_a_failed_join_removes_only_the_data_of_its_learner(unit_at, monkeypatch, found, left):
    own, learner = unit_at("10.0.0.2"), Mock(is_learner=True)
    own.data_dir.mkdir()
    for name in found.split():
        (own.data_dir / name).touch()
    monkeypatch.setattr(further_member, "call", Mock())
    monkeypatch.setattr(further_member, "_install", Mock(side_effect=SetupError("no")))
    with pytest.raises(SetupError, match="the learner was removed"):
        further_member._become_voter(own, Mock(member_list=lambda: [learner]), None, learner, 1)
    assert [path.name for path in own.data_dir.iterdir()] == [left]
