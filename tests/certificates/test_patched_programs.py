"""Verification in programs that replace sockets, the `ssl` module or the event loop."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from tests.certificates import make as m
from tests.certificates.kinds import BOTH, PAST, ROOT, leaf, of_root
from tests.certificates.places import Server, presenting
from tests.waiting import SCENARIO_S, WAIT_S

PATCHES = {
    "eventlet": "import eventlet; eventlet.monkey_patch()",
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "truststore": "import truststore; truststore.inject_into_ssl(); from asyncio import run",
    "uvloop": "from uvloop import run",
    "pyopenssl": "import urllib3.contrib.pyopenssl as module; module.inject_into_urllib3()",
}
PROGRAM = f"""
import sys
from etcd_client import Client, EtcdError
from etcd_client.connection.session import Backoff

Backoff.next_s = lambda self: 10 * {WAIT_S}  # A client gives up after one attempt.
options = dict(ca_file=sys.argv[1], timeout_s={WAIT_S}, connect_timeout_s={WAIT_S})
clients = {{url: Client(url, **options) for url in sys.argv[2:]}}
# LATE PATCH

def put(url):
    with clients[url] as client:
        client.put("password", "secret")

async def put_async(url):
    from etcd_client import aio
    async with aio.Client(url, **options) as client:
        await client.put("password", "secret")

for call in [put, lambda url: run(put_async(url))] if "run" in globals() else [put]:
    for url in sys.argv[2:]:
        try:
            call(url)
        except EtcdError as error:
            print(url, error)
"""
PROGRAMS = {library: patch + PROGRAM for library, patch in PATCHES.items()} | {
    f"{library} after the client": PROGRAM.replace("# LATE PATCH", PATCHES[library])
    for library in ("eventlet", "gevent", "truststore")
}
OF_THE_SYSTEM = m.make("system", None, m.authority())
CASES = [
    (leaf(ROOT), "served"),
    (leaf(ROOT, m.purposes(m.ANY)), "served"),
    (leaf(m.make("other", None, m.authority())), "unknown issuer 'other'"),
    (leaf(OF_THE_SYSTEM), "unknown issuer 'system'"),
    (m.make("app", ROOT, m.hosts("db.example")), "is for db.example, not for 127.0.0.1"),
    (leaf(ROOT, days=PAST), "expired on"),
]


@pytest.mark.parametrize("library", PROGRAMS)
def test_only_a_valid_server_gets_data(library, tmp_path):
    (tmp_path / "system").write_bytes(OF_THE_SYSTEM.pem)
    with ExitStack() as stack:
        servers = []
        for number, (certificate, _) in enumerate(CASES):
            of_root("", BOTH, certificate).write(files := tmp_path / str(number))
            context = presenting(ssl.PROTOCOL_TLS_SERVER, files / "crt", files / "key")
            servers.append(stack.enter_context(closing(Server(context))))
        program = subprocess.run(
            [
                sys.executable,
                "-c",
                PROGRAMS[library],
                files / "ca",
                *(server.url for server in servers),
            ],
            env={**os.environ, "SSL_CERT_FILE": f"{tmp_path}/system"},
            capture_output=True,
            text=True,
            timeout=SCENARIO_S,
        )
    assert program.returncode == 0, program.stderr
    for server, (_, words) in zip(servers, CASES, strict=True):
        errors = [line for line in program.stdout.splitlines() if line.startswith(f"{server.url} ")]
        assert errors and all(words in error for error in errors), errors
        assert bool(server.received) == (words == "served")
