"""The command `snapshot save`. `etcd-pyutl` checks and restores the files."""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from typing import BinaryIO

import click

from etcd_client.errors import EtcdError
from etcd_common.display.progress import waiting
from etcd_ctl.commandline import ENDED, Failure
from etcd_ctl.formats import write
from etcd_ctl.settings import Settings, with_settings


@click.group()
def snapshot() -> None:
    """Snapshots: save one of a member's data to a file.

    \b
    Example:
      etcd-pyctl --endpoints https://10.0.0.1:2379 snapshot save backup.db
    """


@snapshot.command(short_help="Save all data of one member to a file.")
@click.argument("file")
@with_settings
def save(settings: Settings, file: str) -> None:
    """Save all data of one member to a file, which etcdutl and etcd-pyutl can restore.

    The file contains password hashes, so only its owner may read it.

    \b
    Example:
      etcd-pyctl --endpoints https://10.0.0.1:2379 snapshot save backup.db
    """
    endpoints = settings.listed()
    if len(endpoints) != 1:
        found = " ".join(endpoints)
        text = f"snapshot must be requested to one selected node, not multiple [{found}]"
        raise Failure(text, ENDED)
    part = f"{file}.part"
    try:
        with _locked(part) as opened:
            try:
                with settings.client() as client, waiting(f"receiving {file}"):
                    version = client.snapshot(opened)
                opened.flush()
                os.fsync(opened.fileno())
                os.replace(part, file)
            finally:
                with suppress(FileNotFoundError):
                    os.unlink(part)
    except OSError as error:
        raise Failure(f"could not write {file} ({error.strerror})", ENDED) from error
    except EtcdError as error:
        from etcd_ctl.hints import told

        raise Failure(told(error), ENDED) from error
    write(f"Snapshot saved at {file}\n" + (f"Server version {version}\n" if version else ""))


def _locked(path: str) -> BinaryIO:
    """An empty private file, locked while it is open. Raises Failure if another command has it, OSError.

    Two commands that wrote the same file would damage it, and both would report a saved snapshot.
    """
    file = os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # The other command may have renamed the file since it was opened here.
        if not os.path.samestat(os.fstat(file.fileno()), os.stat(path)):
            raise FileNotFoundError
        os.fchmod(file.fileno(), 0o600)
        file.truncate()
    except (BlockingIOError, FileNotFoundError):
        file.close()
        raise Failure(f"{path}: another command is saving a snapshot there", ENDED) from None
    except BaseException:
        file.close()
        raise
    return file
