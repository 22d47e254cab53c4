"""The commands of `etcd-pyutl` for the data directory of a stopped member: `defrag` and `migrate`."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

import click

from etcd_common.display.streams import echo
from etcd_server.utl.options import common_options, key_option, lock_timeout_s

if TYPE_CHECKING:
    from etcd_server.storage.encryption import DataKey

T = TypeVar("T")

OLDEST_VERSION, NEWEST_VERSION = (3, 5), (3, 7)
"""The targets of `etcdutl migrate`."""
_POLL_S = 0.1

_data_dir_option = click.option("--data-dir", required=True, help="the data directory of a stopped member")


@click.command()
@_data_dir_option
@key_option
@common_options
def defrag(data_dir: str, data_key_file: str) -> None:
    """Rewrite the databases of a stopped member without their free space.

    It needs space for a copy of the data. If it is interrupted, the member has the old files or the new ones.
    A running member does this with `etcd-pyctl defrag`.

    \b
    Example:
      etcd-pyutl defrag --data-dir /var/lib/etcd-py
    """
    from etcd_common.display.progress import waiting
    from etcd_common.display.sizes import size
    from etcd_server.storage.rekey import defragment

    key = _key_in(data_key_file)
    with waiting("defragmenting"):
        before_bytes, after_bytes = _when_unlocked(lambda: defragment(data_dir, key))
    echo(f"{data_dir}: defragmented from {size(before_bytes)} to {size(after_bytes)}", err=True)


def _target(context: click.Context, parameter: click.Parameter, text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9]{1,9})\.([0-9]{1,9})", text)
    if found is None:
        raise click.UsageError(f'wrong target version format, expected "X.Y", got "{text}"')
    version = int(found[1]), int(found[2])
    if version < OLDEST_VERSION:
        raise click.UsageError(f'target version "{text}" not supported. Minimal "{_shown(OLDEST_VERSION)}"')
    return version


@click.command()
@_data_dir_option
@click.option("--target-version", "target", required=True, callback=_target, help="a release of etcd, as X.Y")
@click.option("--force", is_flag=True, help="accept a release that is not known")
@key_option
@common_options
def migrate(data_dir: str, target: tuple[int, int], force: bool, data_key_file: str) -> None:
    """Check that the data of a stopped member can be used at the level of another release of etcd.

    Unlike those of etcd, the files are the same for all releases, so nothing is written. To move data between
    etcd and etcd-py, see `import` and `snapshot restore`.

    \b
    Example:
      etcd-pyutl migrate --data-dir /var/lib/etcd-py --target-version 3.5
    """
    from etcd_server.storage.directory.datadir import DataDirectory

    key = _key_in(data_key_file)
    _when_unlocked(lambda: DataDirectory.open_offline(data_dir, key)).close()
    if target > NEWEST_VERSION and not force:
        raise click.ClickException(
            f'version "{_shown(target)}.0" is not supported: expected at most {_shown(NEWEST_VERSION)}'
        )
    echo(f"{data_dir}: storage version up-to-date: the files need no change for {_shown(target)}", err=True)


def _shown(version: tuple[int, int]) -> str:
    return f"{version[0]}.{version[1]}"


def _key_in(path: str) -> DataKey | None:
    from etcd_server.storage.encryption import DataKey

    return DataKey.read(path) if path else None


def _when_unlocked(use: Callable[[], T]) -> T:
    """The result of `use`, which is repeated while a server has the directory, until --timeout has passed."""
    from etcd_server.storage.errors import DirectoryInUse

    end_s = time.monotonic() + lock_timeout_s()
    while True:
        try:
            return use()
        except DirectoryInUse:
            if time.monotonic() >= end_s:
                raise
        time.sleep(_POLL_S)
