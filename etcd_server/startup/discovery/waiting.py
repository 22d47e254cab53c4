"""etcd discovery in a real process: the data directory, signals and systemd while a member waits.

The data directory is locked before the member registers, so that one that cannot be used costs no place of
the token.
"""

from __future__ import annotations

import logging
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

from etcd_client.connection.session import Backoff
from etcd_server.config.settings import Config
from etcd_server.machine.members import member_id
from etcd_server.runtime import logs
from etcd_server.runtime.reports import start_thread
from etcd_server.runtime.systemd import Systemd
from etcd_server.startup.bootstrap import BootstrapError
from etcd_server.startup.discovery.rendezvous import Registration, Rendezvous
from etcd_server.startup.discovery.v2 import RegistryV2
from etcd_server.startup.discovery.v3 import RegistryV3
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.encryption import DataKey

log = logging.getLogger("etcd_server")

RECEIPT_FILE = "discovery"
FIRST_PAUSE_S, LONGEST_PAUSE_S = 1.0, 60.0
"""Between attempts to reach the service."""
PATIENCE_S, ASKING_INTERVAL_S = 90.0, 1.0
"""How much more time systemd is asked for, and how often."""
REPEAT_S = 1


class Terminated(BaseException):
    """SIGTERM has ended the wait. Like KeyboardInterrupt, it passes through libraries."""


def with_discovered_members(config: Config, key: DataKey | None) -> Config:
    """The settings with the first members of the token, as soon as all have registered.

    key: that of the data. Raises BootstrapError, StorageError, Terminated.
    """
    settings, urls = config.discovery, config.initial_advertise_peer_urls
    token = settings.cluster_token
    if config.initial_cluster_state == "existing":
        raise BootstrapError("discovery should not be set when joining an existing cluster")
    if set(config.name) & set(",="):
        raise BootstrapError(f'invalid value "{config.name}" for --name: expected no "," and no "="')
    own = Registration(f"{member_id(urls, token):x}", ",".join(f"{config.name}={url}" for url in urls))
    try:
        registry = RegistryV2(settings) if settings.url else RegistryV3(settings)
    except ValueError as error:
        raise BootstrapError(str(error)) from None
    with (
        _signals(),
        closing(registry),
        closing(DataDirectory.open(config.data_dir, config.wal_dir, key)) as directory,
        closing(_Status()) as status,
    ):
        backoff = Backoff(Random(), base_s=FIRST_PAUSE_S, max_s=LONGEST_PAUSE_S)
        receipt = _ReceiptFile(directory.path / RECEIPT_FILE)
        members = Rendezvous(registry, receipt, backoff, status.tell, time.sleep).join(own)
    log.info("discovery joined cluster successfully", extra={"cluster": members})
    return replace(config, initial_cluster=members, initial_cluster_token=token)


class _ReceiptFile:
    """The ID with which the member of a data directory has registered."""

    def __init__(self, path: Path) -> None:
        self._path = str(path)

    def is_for(self, member_id: str) -> bool:
        files = OPERATING_SYSTEM
        return files.exists(self._path) and b"".join(files.chunks(self._path)) == f"{member_id}\n".encode()

    def write(self, member_id: str) -> None:
        if not self.is_for(member_id):
            OPERATING_SYSTEM.write_synced(self._path, f"{member_id}\n".encode())
            OPERATING_SYSTEM.sync_directory(str(Path(self._path).parent))


def _log_failure(failed: object) -> None:
    """Log that systemd could not be asked for more time.

    There is no main loop yet to take the report. systemd ends the start when its time is up.
    """
    log.error("cannot ask systemd for more time", extra={"error": str(failed)})


class _Status:
    """Shows the state in the log and in systemd, and keeps systemd from ending the start."""

    def __init__(self) -> None:
        self._systemd = Systemd()
        self._text = ""
        self._is_closed = threading.Event()
        self._systemd.status("waiting for the discovery service")
        start_thread("discovery", self._ask_for_time, _log_failure)

    def tell(self, text: str) -> None:
        if text != self._text:
            self._text = text
            log.info("waiting for peers from discovery service", extra={"status": text})
            self._systemd.status(text)

    def _ask_for_time(self) -> None:
        self._systemd.extend_timeout(PATIENCE_S)
        while not self._is_closed.wait(ASKING_INTERVAL_S):
            self._systemd.extend_timeout(PATIENCE_S)

    def close(self) -> None:
        self._is_closed.set()


@contextmanager
def _signals() -> Iterator[None]:
    """SIGTERM raises Terminated, and SIGHUP opens the files of the log again.

    Terminated is repeated until it arrives here: Python drops an exception that is raised in a finalizer, and
    one that is raised in a library can leave a lock held for which the closing then waits.
    """

    def terminate(*_: object) -> None:
        signal.alarm(REPEAT_S)
        raise Terminated

    def report_others(dropped: sys.UnraisableHookArgs) -> None:
        if dropped.exc_type is not Terminated:  # Its traceback would make a clean stop look like a crash.
            report(dropped)

    report, sys.unraisablehook = sys.unraisablehook, report_others
    handlers = {signal.SIGTERM: terminate, signal.SIGALRM: terminate, signal.SIGHUP: lambda *_: logs.reopen()}
    former = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        yield
    finally:
        signal.alarm(0)
        sys.unraisablehook = report
        for number, handler in former.items():
            signal.signal(number, handler)
