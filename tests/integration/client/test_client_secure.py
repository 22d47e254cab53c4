"""The client with TLS and authentication, against the real etcd (3.4, and 3.5 if installed)."""

from __future__ import annotations

import datetime
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_client import (
    Client,
    Follow,
    Listing,
    LiveConfig,
    PermissionDenied,
    PutResult,
    Unauthenticated,
    Unreachable,
    WatchBatch,
    ops,
)
from etcd_client.certificates.issue import Use
from etcd_client.registry import Registration
from tests.integration.secure_support import SecureEtcd, ask, protect
from tests.limits import expiring
from tests.servers import available_servers, free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

REAL = [kind for kind in available_servers() if kind != "etcd-py"]
TOKEN_TTL_S = 2
pytestmark = pytest.mark.skipif(not REAL, reason="etcd is not installed")


# --- a user and a password ----------------------------------------------------------------------------------


@pytest.fixture(scope="module", params=REAL)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureEtcd]:
    flags = ["--auth-token-ttl", str(TOKEN_TTL_S)]
    with SecureEtcd(request.param, tmp_path_factory.mktemp("etcd"), flags=flags) as running:
        protect(running)
        yield running  # type: ignore[misc]


@pytest.fixture
def client(server: SecureEtcd) -> Iterator[Client]:
    with Client(server.url, user="app", password="app's password") as made:
        yield made


def test_a_user_reads_and_writes_only_its_range(client: Client) -> None:
    client.put("/app/a", "1")
    found = client.get("/app/a")
    assert found is not None and found.value == b"1"
    done = client.txn(success=[ops.put("/app/b", "2")])
    assert isinstance(done.responses[0], PutResult)
    with pytest.raises(PermissionDenied, match="permission denied"):
        client.get("/other")
    with pytest.raises(PermissionDenied):
        next(client.watch("/other"))


def test_wrong_passwords_and_unknown_users_are_reported_in_one_line(server: SecureEtcd) -> None:
    for user in ("app", "unknown"):
        with (
            Client(server.url, user=user, password="guessed") as client,
            pytest.raises(Unauthenticated) as caught,
        ):
            client.put("/app/a", "no")
        assert str(caught.value) == (
            f"user '{user}': etcdserver: authentication failed, invalid user ID or password ({server.url})"
        )
    with Client(server.url) as client, pytest.raises(Unauthenticated, match="user name is empty"):
        client.put("/app/a", "no")
    refused = (Unauthenticated, PermissionDenied)  # the latter before 3.5.5
    with Client(server.url) as client, pytest.raises(refused, match=r"user name is empty|permission denied"):
        next(client.watch("/app/a"))


def test_the_password_file_is_read_again_for_each_token(server: SecureEtcd, tmp_path: Path) -> None:
    file = tmp_path / "password"
    with Client(server.url, user="app", password=file.read_text) as client:
        with pytest.raises(Unauthenticated, match=r"'app': the password cannot be read: .*No such file"):
            client.get("/app/a")
        file.write_text("app's password")
        client.put("/app/a", "1")


def test_an_invalid_token_is_renewed(client: Client, server: SecureEtcd) -> None:
    """For calls and for new streams. A change of any role invalidates the tokens of all users."""
    revision = client.put("/app/a", "1").revision
    watch = client.watch(prefix="/app/", start_revision=revision, idle_timeout_s=expiring(0.5))
    assert next(watch).events[0].kv.value == b"1"
    as_root = {"user": "root", "password": "root's password"}
    ask(server, "/v3/auth/role/add", {"name": f"role{time.monotonic_ns()}"}, **as_root)
    client.put("/app/a", "2")
    tokens = client._session._tokens
    assert tokens is not None
    tokens._token = "expired.1"
    time.sleep(0.6)  # longer than the allowed silence of a stream, so a new stream needs a token
    tokens._token = "expired.2"
    client.put("/app/a", "3")
    assert [next(watch).events[0].kv.value for _ in range(2)] == [b"2", b"3"]
    tokens._token = "expired.3"
    assert client.lease(600).keep_alive_once() == 600


def test_an_unused_token_expires(server: SecureEtcd, client: Client) -> None:
    client.put("/app/a", "1")
    tokens = client._session._tokens
    assert tokens is not None
    before = tokens._token
    time.sleep(TOKEN_TTL_S + 1.5)
    client.put("/app/a", "2")
    assert tokens._token != before


def test_many_threads_renew_one_token(client: Client) -> None:
    client.put("/app/a", "1")
    tokens = client._session._tokens
    assert tokens is not None
    renewed: list[str] = []
    authenticate = tokens._authenticate

    async def counted(asking: object) -> str:
        renewed.append(await authenticate(asking))  # type: ignore[arg-type]
        return renewed[-1]

    tokens._token, tokens._authenticate = "expired.4", counted  # type: ignore[method-assign, assignment]
    threads = [threading.Thread(target=client.put, args=(f"/app/t{n}", "v")) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)
    assert client.get_prefix("/app/t", count_only=True).count == 8
    assert len(renewed) == 1


def test_live_configuration_continues_after_a_restart(tmp_path: Path) -> None:
    """A restarted member has lost its simple tokens."""
    with SecureEtcd(REAL[0], tmp_path) as server:
        protect(server)
        with (
            Client(server.url, user="app", password="app's password") as client,
            LiveConfig(client, "/app/") as config,
        ):
            assert config.wait_for(client.put("/app/k", "1").revision, WAIT_S)
            server.stop()
            server.start()
            assert config.wait_for(client.put("/app/k", "2").revision, WAIT_S)
            assert config["k"] == "2"


def test_following_starts_again_when_the_permission_is_granted(server: SecureEtcd) -> None:
    as_root = {"user": "root", "password": "root's password"}
    name = f"u{time.monotonic_ns()}"
    ask(server, "/v3/auth/user/add", {"name": name, "password": "x"}, **as_root)
    with Client(server.url, user=name, password="x") as client, Follow(client, "/app/") as follow:
        with pytest.raises(PermissionDenied):
            next(follow)
        assert isinstance(follow.last_error, PermissionDenied)
        ask(server, "/v3/auth/user/grant", {"user": name, "role": "app"}, **as_root)
        assert isinstance(next(follow), Listing)
        client.put("/app/z", "1")
        assert isinstance(next(follow), WatchBatch)
        ask(server, "/v3/auth/user/revoke", {"name": name, "role": "app"}, **as_root)
        assert follow._watch is not None and follow._watch._watch._stream is not None
        follow._watch._watch._stream.response.abort()
        with pytest.raises(PermissionDenied):
            for _ in follow:
                continue


def test_a_registration_that_is_not_permitted_leaves_no_leases_behind(
    client: Client, server: SecureEtcd
) -> None:
    with Client(server.url, user="root", password="root's password") as root:
        before = set(root.leases())
        registration = Registration(client, "/services/a", "10.0.0.1:80", ttl_s=60)
        registration.start()
        wait_until(lambda: isinstance(registration.last_error, PermissionDenied), "the refusal")
        registration.stop()
        assert set(root.leases()) <= before


def test_a_user_for_a_server_without_authentication(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Without authentication the calls carry no token; once it is enabled, they do."""
    with (
        SecureEtcd(REAL[0], tmp_path) as server,
        Client(server.url, user="app", password="app's password") as client,
    ):
        client.put("/app/a", "1")
        client.put("/app/a", "2")
        warnings = [record.getMessage() for record in caplog.records if "going on without" in record.message]
        assert len(warnings) == 1 and "password" not in warnings[0]
        protect(server)
        client.put("/app/a", "3")
        with pytest.raises(PermissionDenied):
            client.put("/b", "4")


# --- https --------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Issuer:
    return Issuer(tmp_path_factory.mktemp("authority"))


def tls_flags(authority: Issuer, name: str, *more: str, **options: object) -> list[str]:
    certificate, key = authority.issue(name, **options)  # type: ignore[arg-type]
    return ["--cert-file", certificate, "--key-file", key, *more]


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory, authority: Issuer) -> Iterator[SecureEtcd]:
    """A server with TLS that requires client certificates."""
    demanded = ("--client-cert-auth", "--trusted-ca-file", authority.ca)
    flags = tls_flags(authority, "server", *demanded)
    with SecureEtcd(REAL[0], tmp_path_factory.mktemp("secure"), flags=flags, https=True) as running:
        yield running  # type: ignore[misc]


def test_https_with_a_certificate_of_the_client(secure: SecureEtcd, authority: Issuer) -> None:
    with Client(secure.url, ca_file=authority.ca, cert=authority.issue("me")) as client:
        revision = client.put("/k", "v").revision
        assert next(client.watch("/k", start_revision=revision)).events[0].kv.value == b"v"
        with client.lease(600) as lease:
            assert lease.keep_alive_once() == 600


@pytest.mark.parametrize("shown", ["nothing", "an expired certificate", "one of another authority"])
def test_a_client_that_the_server_rejects(
    secure: SecureEtcd, authority: Issuer, shown: str, tmp_path: Path
) -> None:
    """Also with TLS 1.3, where the server rejects the client after it has started to send."""
    cert, expected = None, "the server requires a client certificate"
    if shown == "an expired certificate":
        cert, expected = authority.issue("late", days=99), "this client's certificate expired on 20"
    elif shown == "one of another authority":
        cert = Issuer(tmp_path, "other").issue("stranger")
        expected = r"(does not accept|does not know the issuer of) this client's .* issued by 'other'"
    for _ in range(5):
        assert re.search(f"cannot connect: .*{expected}", refusal(secure.url, authority, cert=cert))


def test_a_certificate_with_a_common_name_and_a_user(tmp_path: Path, authority: Issuer) -> None:
    """etcd's gateway refuses it as soon as authentication is on."""
    demanded = ("--client-cert-auth", "--trusted-ca-file", authority.ca)
    unnamed, named = authority.issue("unnamed", use=Use.CLIENT), authority.issue("named")
    ca = {"ca_file": authority.ca}
    with SecureEtcd(REAL[0], tmp_path, flags=tls_flags(authority, "server", *demanded), https=True) as server:
        protect(server, cert=unnamed, **ca)
        as_app = {"user": "app", "password": "app's password"}
        with Client(server.url, cert=unnamed, **ca, **as_app) as client:  # type: ignore[arg-type]
            client.put("/app/a", "1")
        with (
            Client(server.url, cert=named, **ca, **as_app) as client,  # type: ignore[arg-type]
            pytest.raises(
                Unauthenticated, match="refuses client certificates that have a common name: use one"
            ),
        ):
            client.put("/app/a", "2")


def replaced(pair: tuple[str, str], by: tuple[str, str]) -> None:
    for target, source in zip(pair, by, strict=True):
        shutil.copy(source, f"{target}.new")
        os.replace(f"{target}.new", target)


def test_changed_files_are_used_by_the_next_call(
    secure: SecureEtcd, authority: Issuer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    pair = str(tmp_path / "me.crt"), str(tmp_path / "me.key")
    good, expired = authority.issue("good"), authority.issue("past", days=99)
    replaced(pair, good)
    with Client(secure.url, ca_file=authority.ca, cert=pair) as client:
        client.put("/k", "1")
        replaced(pair, expired)
        with (
            pytest.raises(Unreachable, match="this client's certificate expired on"),
            client._session.limited(expiring(3.0)),
        ):
            client.put("/k", "no")
        replaced(pair, good)
        client.put("/k", "2")
        Path(pair[1]).write_text("half of")
        for _ in range(3):
            client.put("/k", "3")
        assert [each.getMessage() for each in caplog.records if "former content" in each.message] == [
            f"certificate and key {pair[0]}, {pair[1]}: expected PEM; the former content stays in use"
        ]
        Path(pair[1]).unlink()
        client.put("/k", "4")


def refusal(url: str, authority: Issuer, **options: object) -> str:
    """The error of a put that fails before it is sent."""
    with (
        Client(url, ca_file=authority.ca, timeout_s=expiring(1.5), **options) as client,  # type: ignore[arg-type]
        pytest.raises(Unreachable) as caught,
    ):
        client.put("/k", "no")
    assert "\n" not in str(caught.value)
    return str(caught.value)


def test_the_wrong_authority(secure: SecureEtcd, authority: Issuer, tmp_path: Path) -> None:
    told = refusal(secure.url, Issuer(tmp_path, "other"), cert=authority.issue("me"))
    assert told == (
        "cannot connect: unknown issuer 'ca' of the server's certificate; "
        f"is the CA file the right one? ({secure.url})"
    )


@pytest.mark.parametrize("kind", REAL)
def test_an_expired_certificate_of_the_server(kind: str, tmp_path: Path, authority: Issuer) -> None:
    """Also if the server requires a client certificate: etcd 3.5 then refuses within the handshake."""
    demanded = ("--client-cert-auth", "--trusted-ca-file", authority.ca)
    flags = tls_flags(authority, "old", *demanded, days=99)
    with SecureEtcd(kind, tmp_path, flags=flags, https=True) as server:
        yesterday = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=1)
        told = refusal(server.url, authority)
        assert f"cannot connect: the server's certificate expired on {yesterday:%Y-%m-%d} (" in told


def test_a_certificate_for_another_host(tmp_path: Path, authority: Issuer) -> None:
    flags = tls_flags(authority, "named", hosts=("etcd.example",))
    with SecureEtcd(REAL[0], tmp_path, flags=flags, https=True) as server:
        told = refusal(server.url, authority)
        assert "the server's certificate is for etcd.example, not for 127.0.0.1" in told
        with Client(server.url, ca_file=authority.ca, server_name="etcd.example") as client:
            client.put("/k", "v")
        other = refusal(server.url, authority, server_name="other.example")
        assert "the server's certificate is for etcd.example, not for other.example" in other
        with Client(server.url, insecure_skip_tls_verify=True) as client:
            found = client.get("/k")
            assert found is not None and found.value == b"v"


def test_https_with_a_server_without_tls(server: SecureEtcd, authority: Issuer) -> None:
    told = refusal(server.url.replace("http:", "https:"), authority)
    assert "no TLS handshake: " in told and "does the endpoint use https?" in told


def test_a_handshake_that_gets_no_answer(authority: Issuer) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        told = refusal(f"https://127.0.0.1:{silent.getsockname()[1]}", authority)
    assert told.startswith("cannot connect: the TLS handshake timed out (")


def test_the_next_endpoint_is_used_if_one_cannot_be_verified(
    secure: SecureEtcd, authority: Issuer, tmp_path: Path
) -> None:
    (closed,) = free_ports(1)
    flags = tls_flags(Issuer(tmp_path, "stranger"), "stranger")
    with (
        SecureEtcd(REAL[0], tmp_path, flags=flags, https=True) as stranger,
        Client(
            [f"https://127.0.0.1:{closed}", stranger.url, secure.url],
            ca_file=authority.ca,
            cert=authority.issue("me"),
        ) as client,
    ):
        revision = client.put("/k", "there").revision
        found = client.get("/k", revision=revision)
        assert found is not None and found.value == b"there"


def test_files_that_cannot_be_used_are_named(authority: Issuer, tmp_path: Path) -> None:
    certificate, key = authority.issue("me")
    _, other_key = authority.issue("other")
    empty = tmp_path / "empty.pem"
    empty.write_text("nothing")
    missing = str(tmp_path / "missing.pem")
    for options, expected in (
        ({"ca_file": missing}, f"CA file {missing}: No such file or directory"),
        ({"ca_file": str(empty)}, f"CA file {empty}: expected PEM"),
        ({"cert": (missing, key)}, f"certificate {missing}: No such file or directory"),
        ({"cert": (certificate, missing)}, f"key {missing}: No such file or directory"),
        ({"cert": (certificate, str(empty))}, f"certificate and key {certificate}, {empty}: expected PEM"),
        ({"cert": (certificate, other_key)}, f"{other_key} does not belong to the certificate {certificate}"),
    ):
        with pytest.raises(ValueError) as caught:
            Client("https://127.0.0.1", **options)
        assert expected in str(caught.value)


# --- the command line ---------------------------------------------------------------------------------------


def run(endpoints: str, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", "from etcd_ctl import main; main()", *arguments],
        env={**os.environ, "ETCDCTL_ENDPOINTS": endpoints, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


def test_the_command_line_as_a_user(server: SecureEtcd) -> None:
    done = run(server.url, "--user", "app:app's password", "put", "/app/c", "1")
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr
    done = run(server.url, "get", "/app/c", "--user", "app", ETCDCTL_PASSWORD="app's password")
    assert (done.returncode, done.stdout) == (0, "/app/c\n1\n"), done.stderr
    done = run(server.url, "get", "/app/c", "--user", "app", "--password", "wrong")
    assert done.returncode == 1
    assert done.stderr.startswith("Error: user 'app': etcdserver: authentication failed")
    assert done.stderr.count("\n") == 1
    done = run(server.url, "get", "/app/c", "--password", "x")
    assert done.returncode == 1 and "give --user NAME" in done.stderr


def test_the_command_line_over_https(secure: SecureEtcd, authority: Issuer) -> None:
    certificate, key = authority.issue("me")
    shown = ["--cert", certificate, "--key", key]
    done = run(secure.url, "put", "/c", "1", "--cacert", authority.ca, *shown)
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr
    without_scheme = secure.url.removeprefix("https://")
    done = run(without_scheme, "status", "--cacert", authority.ca, *shown)
    assert done.stdout.startswith(f"{without_scheme}, "), done.stderr
    done = run(secure.url, "put", "/c", "1", *shown, f"--command-timeout={expiring(3)}s")
    assert done.returncode == 1 and "unknown issuer 'ca'" in done.stderr
    done = run(secure.url, "put", "/c", "1", *shown, "--insecure-skip-tls-verify")
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr
