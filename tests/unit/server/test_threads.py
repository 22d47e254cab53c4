"""An unexpected exception in any thread of the server reaches the main loop, which ends the process."""

from __future__ import annotations

import queue
import re
from collections.abc import Iterable
from types import SimpleNamespace
from typing import cast

from etcd_server.runtime.audit.records import Record
from etcd_server.runtime.audit.writer import AuditWriter
from etcd_server.runtime.passwords import Passwords
from etcd_server.runtime.reports import Failed
from etcd_server.runtime.tls.certificates import Certificates, TlsUse
from etcd_server.services.turn.events import PasswordWork
from tests.markdown import ROOT
from tests.waiting import WAIT_S


class Broken(Exception):
    """What no thread expects."""


class BrokenUse:
    """TLS files that cannot even be asked for."""

    files: dict[str, str] = {}
    loaded = ()

    def state(self) -> tuple[None, ...]:
        raise Broken


class BrokenOutput:
    """Neither a file nor the journal."""

    def write(self, lines: Iterable[str]) -> None:
        raise Broken

    def close(self) -> None:
        """Nothing is open."""


def failure(news: queue.SimpleQueue[object]) -> BaseException:
    """The error that a thread has reported."""
    report = news.get(timeout=WAIT_S)
    assert isinstance(report, Failed)
    return report.error


def test_the_thread_of_the_audit_log() -> None:
    news: queue.SimpleQueue[object] = queue.SimpleQueue()
    writer = AuditWriter(BrokenOutput(), lambda error: None, news.put)
    writer.write([cast(Record, None)])
    assert isinstance(failure(news), AttributeError)
    writer.close(WAIT_S)


def test_the_thread_of_the_certificates() -> None:
    news: queue.SimpleQueue[object] = queue.SimpleQueue()
    certificates = Certificates([cast(TlsUse, BrokenUse())])
    certificates.follow(news.put)
    certificates.reload()
    assert isinstance(failure(news), Broken)
    certificates.close(WAIT_S)


def test_the_threads_of_the_passwords() -> None:
    news: queue.SimpleQueue[object] = queue.SimpleQueue()
    passwords = Passwords(news.put)
    passwords.work([cast(PasswordWork, SimpleNamespace(is_of_host=False))])
    assert isinstance(failure(news), AttributeError)
    passwords.close()


def test_all_threads_are_started_in_this_way() -> None:
    found = [
        str(path.relative_to(ROOT))
        for path in (ROOT / "etcd_server").rglob("*.py")
        if re.search(r"\bThread\(|start_new_thread", path.read_text())
    ]
    assert found == ["etcd_server/runtime/reports.py"]
