"""The agent's settings for members from DNS. tests/integration/cluster/test_dns.py has the queries."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent.cli.main import cli
from etcd_agent.cli.support import with_options
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import Srv as Records
from etcd_agent.store.follower import connect
from etcd_client import Client
from etcd_client.connection.srv import Srv
from tests.name_server import DOMAIN, PLAIN, TLS
from tests.unit.agent.support import configure

RECORD = f"_store._tcp.{DOMAIN}"


@pytest.mark.parametrize(
    ("lines", "records"),
    [
        (f'srv_domain = "{DOMAIN}"', {TLS: "https", PLAIN: "http"}),
        (f'srv_domain = "{DOMAIN}"\nclient_cakeys = "CA"', {TLS: "https"}),
        (f'srv_record = "{RECORD}."', {RECORD: "http"}),
        (f'srv_record = "{RECORD}"\nclient_cakeys = "CA"', {RECORD: "https"}),
        (f'srv_record = "{TLS}"', {TLS: "https"}),
    ],
)
def test_the_records(
    lines: str, records: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    given = []

    def client(endpoints: Srv, **options: object) -> Client:
        given.append((endpoints.records, options["server_name"]))
        return Client()

    monkeypatch.setattr("etcd_agent.store.follower.Client", client)
    (tmp_path / "ca.pem").touch()
    connect(configure(tmp_path, head=lines.replace("CA", str(tmp_path / "ca.pem"))))
    assert given == [(records, DOMAIN)], "certificates must be valid for the domain"


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (
            f'srv_domain = "{DOMAIN}"\nnodes = ["http://a:1"]',
            "nodes and DNS discovery exclude each other",
        ),
        (
            f'srv_domain = "{DOMAIN}"\nsrv_record = "{PLAIN}"',
            "srv_domain and srv_record exclude each other: expected one of them",
        ),
        ('srv_domain = "http://a:1"', "srv_domain: expected a domain such as"),
        (f'srv_record = "{DOMAIN}"', "srv_record: expected a record such as"),
    ],
)
def test_invalid_settings(tmp_path: Path, lines: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        configure(tmp_path, head=lines)


@pytest.mark.parametrize(
    ("options", "records"),
    [
        (["--srv-domain", DOMAIN], Records(DOMAIN)),
        (["--srv-record", PLAIN], Records(DOMAIN, PLAIN)),
        (["--srv-domain", "http://a:1"], "^--srv-domain: expected a domain such as"),
        (["--srv-record", DOMAIN], "^--srv-record: expected a record such as"),
        (["--srv-domain", DOMAIN, "--srv-record", PLAIN], "exclude each other"),
    ],
)
def test_options_override_the_nodes(options: list[str], records: Records | str, tmp_path: Path) -> None:
    config = configure(tmp_path, head='nodes = ["http://a:1"]\n')
    context = cli.make_context("etcd-py-agent", [*options, "status"])
    if isinstance(records, str):
        with pytest.raises(ConfigError, match=records):
            with_options(config, context)
    else:
        changed = with_options(config, context)
        assert (changed.nodes, changed.srv) == ((), records)
