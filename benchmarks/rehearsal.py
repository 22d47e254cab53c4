"""The CPU time of one rehearsal of nginx with many sites, beyond nginx's own two starts. Needs root.

Each site has three locations. With TLS it also has an RSA certificate of its own, and a redirect from port
80. The rehearsal's time limit is lifted, so that it asks all sites however busy the machine is.
"""

from __future__ import annotations

import argparse
import contextlib
import datetime
import os
import ssl
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from unittest import mock

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from benchmarks.agent_probes import NGINX
from etcd_agent.model.results import FileState
from etcd_agent.rehearsal import launch
from etcd_agent.rehearsal.comparison import rehearse
from etcd_agent.rehearsal.verdict import Change

# The plugins have this name only where they are installed, which mypy does not see.
_sites, _configuration, _invocation = (
    import_module(f"etcd_agent_plugins.nginx.{name}") for name in ("sites", "configuration", "invocation")
)
KINDS = ("plain", "trusted", "self-signed")
_MAIN_FILE = """\
user root; daemon off; pid {folder}/pid; error_log stderr; events {{}}
http {{ access_log off; server_names_hash_max_size 8192; {temporary} include sites/*; }}
"""
_PLAIN = "server {{ listen 80; server_name {name};\n"
_TLS = """\
server {{ listen 80; server_name {name}; return 301 https://{name}$request_uri; }}
server {{ listen 443 ssl; server_name {name}; ssl_certificate {name}.crt; ssl_certificate_key site.key;
"""
_LOCATIONS = """\
    location / { proxy_pass http://127.0.0.1:9000; }
    location /api/ { proxy_pass http://127.0.0.1:9001; }
    location /admin/ { deny all; } }
"""
_CA = "ca.test"
_LIMIT_S = 300.0
_POLL_S = 0.01
# Below this process are the rehearsal's two processes, then nginx's master, and then its workers.
_REHEARSAL_DEPTHS, _MASTER_DEPTHS, _WORKER_DEPTHS = (1, 2), (3,), (4,)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sites", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--kinds", choices=KINDS, nargs="+", default=KINDS)
    options = parser.parse_args()
    for kind in options.kinds:
        for count in options.sites:
            with tempfile.TemporaryDirectory() as folder, mock.patch.object(launch, "_ASKING_S", _LIMIT_S):
                files = _write_sites(Path(folder), count, kind)
                print(f"{count} sites, {kind}: {_measure(Path(folder), files)}", flush=True)


def _write_sites(folder: Path, count: int, kind: str) -> launch.Files:
    """Write nginx's files, and return those that only the rehearsal has: the host's CAs with one more."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{each}_temp_path {folder}/temp;" for each in kinds)
    (folder / "nginx.conf").write_text(_MAIN_FILE.format(folder=folder, temporary=temporary))
    (folder / "sites").mkdir()
    key, ca_key = (rsa.generate_private_key(65537, 2048) for _ in range(2))
    form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "site.key").write_bytes(key.private_bytes(*form))
    for name in (f"site{number}.test" for number in range(count)):
        head = _PLAIN if kind == "plain" else _TLS
        (folder / "sites" / name).write_text(head.format(name=name) + _LOCATIONS)
        if kind != "plain":
            issuer = (_CA, ca_key) if kind == "trusted" else (name, key)
            (folder / f"{name}.crt").write_bytes(_certificate(name, key, *issuer))
    store = Path(ssl.get_default_verify_paths().cafile).resolve()
    return {str(store): FileState(store.read_bytes() + _certificate(_CA, ca_key, _CA, ca_key), 0o644, 0, 0)}


def _certificate(name: str, key: rsa.RSAPrivateKey, issuer: str, issuer_key: rsa.RSAPrivateKey) -> bytes:
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(f"CN={name}"))
        .issuer_name(x509.Name.from_rfc4514_string(f"CN={issuer}"))
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - day)
        .not_valid_after(now + day)
    )
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    builder = builder.add_extension(x509.BasicConstraints(ca=name == _CA, path_length=None), critical=True)
    return builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def _measure(folder: Path, files: launch.Files) -> str:
    """Rehearse a change of one site, and describe the CPU time.

    The kernel adds the time of nginx to no parent, because it ends with its namespace. So this polls.
    """
    depths: dict[str, int] = {}
    times_s: dict[str, float] = {}
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(_rehearse, folder, files)
        while not running.done():
            for pid, depth, time_s in _descendants(str(os.getpid())):
                depths.setdefault(pid, depth)  # A worker moves up when its master ends.
                times_s[pid] = time_s
            time.sleep(_POLL_S)
    count, agent_s = running.result()
    rehearsal_s, workers_s, starts_s = (
        sum(each for pid, each in times_s.items() if depths[pid] in wanted)
        for wanted in (_REHEARSAL_DEPTHS, _WORKER_DEPTHS, _MASTER_DEPTHS)
    )
    parts = f"agent {agent_s:.2f}, rehearsal {rehearsal_s:.2f}, nginx's workers {workers_s:.2f}"
    return f"{agent_s + rehearsal_s + workers_s:.2f} s ({parts}) beyond starts of {starts_s:.2f} s; {count}"


def _rehearse(folder: Path, files: launch.Files) -> tuple[str, float]:
    """Return the first line of the report, and the CPU time of this thread."""
    path = folder / "sites/site0.test"
    content = path.read_bytes().replace(b"9001", b"9000")
    invocation = _invocation.Invocation(NGINX)
    old, new = (
        _sites.describe(_configuration.Configuration(f"{folder}/nginx.conf", contents), lambda: invocation)
        for contents in ({}, {str(path): content})
    )
    changed = {**files, str(path): FileState(content, 0o644, 0, 0)}
    report = rehearse(Change(old=old, new=new), files, changed, _LIMIT_S, lambda request: request.url, b"")
    return report.lines[0], time.thread_time()


def _descendants(pid: str, depth: int = 1) -> Iterator[tuple[str, int, float]]:
    """Yield the ID, the depth and the CPU time in seconds of each process below this one."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            for child in Path(f"/proc/{pid}/task/{thread}/children").read_text().split():
                yield child, depth, int(Path(f"/proc/{child}/schedstat").read_text().split()[0]) / 1e9
                yield from _descendants(child, depth + 1)


if __name__ == "__main__":
    main()
