"""URLs as etcd reads them, and which of them need a warning."""

from __future__ import annotations

import pytest

from etcd_server.api import urls
from etcd_server.startup.bootstrap import parse_initial_cluster
from tests.unit.server.test_config import config, refusal, warnings

CERTIFICATE = ("--cert-file=c", "--key-file=k", "--client-cert-auth", "--trusted-ca-file=a")


@pytest.mark.parametrize(
    ("given", "url"),
    [("HTTP://Host:1", "http://Host:1"), ("Https://h:1", "https://h:1"), ("UNIX:///A", "unix:///A")],
)
def test_a_scheme_is_read_in_lower_case(given: str, url: str) -> None:
    assert config(f"--advertise-client-urls={given},{url}").advertise_client_urls == (url,)
    assert parse_initial_cluster(f"a={given}") == {"a": (url,)}
    assert urls.of_member([given]) == (url,)


def test_https_in_upper_case_needs_a_certificate() -> None:
    assert "must be provided" in refusal("--listen-peer-urls=HTTPS://127.0.0.1:1")


def test_metrics_without_tls_need_no_warning() -> None:
    client = ("--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1")
    assert warnings(*client, *CERTIFICATE, "--listen-metrics-urls=http://0.0.0.0:2") == []
