"""Hands the password of `etcd-pyutl reset-root-password` to the member, and reports the result."""

from __future__ import annotations

import logging
from pathlib import Path

from etcd_server.runtime.disk_tasks import DiskTasks
from etcd_server.services.access.passwords import is_hash
from etcd_server.services.member.root_password import RootPassword
from etcd_server.storage.directory import root_password

log = logging.getLogger("etcd_server")


def request_reset(data_dir: Path, member: RootPassword, disk_tasks: DiskTasks) -> None:
    """Pass a stored reset of root's password to the member.

    The file stays until there is a result, so a start without a quorum does not lose it.

    Raises StorageError.
    """
    reset = root_password.read(data_dir)
    if reset is None:
        return
    if not is_hash(reset.password_hash):
        raise root_password.unreadable(data_dir)
    api = {"api": "v2" if reset.is_v2 else "v3"}

    def done(refusal: str) -> None:
        root_password.remove(data_dir)
        if refusal:
            log.error("the password of root was not reset", extra={**api, "error": refusal})
        else:
            log.warning("reset the password of root", extra=api)

    member.request(reset, lambda refusal: disk_tasks.submit(lambda: done(refusal)))
