"""What the commands of `etcd-pyutl` share: options, and making the data directory of a new member."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from etcd_common.display.streams import echo
from etcd_server.config.flag_values import duration_s
from etcd_server.utl.output import FORMATS

if TYPE_CHECKING:
    from etcd_server.config.settings import Config
    from etcd_server.startup.restore import Restored


LOCK_TIMEOUT_S = 10.0

key_option = click.option(
    "--data-key-file",
    envvar="ETCD_DATA_KEY_FILE",
    default="",
    help="the key of the data, if they are encrypted",
)


def common_options(command: Any) -> Any:
    """The options of etcdutl that may stand before, between and after the names of its commands."""
    kept: dict[str, Any] = {"expose_value": False, "callback": _keep}
    form = click.option(
        "-w", "--write-out", type=_Format(FORMATS), help="the output format; default: simple", **kept
    )
    timeout = click.option(
        "--timeout",
        type=duration_s,
        metavar="DURATION",
        help=f"how long to wait for a data directory in use; 0: no limit; default: {LOCK_TIMEOUT_S:.0f}s",
        **kept,
    )
    return form(timeout(command))


class _Format(click.Choice[str]):
    """Go programs also accept `-w=json`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return super().convert(value.removeprefix("="), param, ctx)


def _keep(context: click.Context, parameter: click.Parameter, value: object) -> None:
    if value is not None:
        context.meta[str(parameter.name)] = value


def output_format() -> str:
    """The value of --write-out."""
    return str(click.get_current_context().meta.get("write_out", FORMATS[0]))


def lock_timeout_s() -> float:
    """The value of --timeout; infinite for 0."""
    return float(click.get_current_context().meta.get("timeout", LOCK_TIMEOUT_S)) or inf


def member_options(command: Any) -> Any:
    """The options that describe the new member and its cluster."""
    for option in reversed(
        (
            click.option("--data-dir", default="", help="the data directory to make; default: NAME.etcd"),
            click.option("--wal-dir", default="", help="the directory for the log, if it is another one"),
            click.option("--name", default="default", show_default=True, help="the name of this member"),
            click.option(
                "--initial-cluster",
                default="default=http://localhost:2380",
                show_default=True,
                help="the members of the new cluster, as NAME=PEER-URL,...",
            ),
            click.option(
                "--initial-cluster-token",
                default="etcd-cluster",
                show_default=True,
                help="a name for the new cluster",
            ),
            click.option(
                "--initial-advertise-peer-urls",
                default="http://localhost:2380",
                show_default=True,
                help="the peer URLs of this member",
            ),
            click.option(
                "--bump-revision",
                type=click.IntRange(min=0),
                default=0,
                help="how much to increase the revision, so that clients never see it go back",
            ),
            click.option(
                "--mark-compacted",
                is_flag=True,
                help="compact all earlier revisions; required with --bump-revision, and only with it",
            ),
        )
    ):
        command = option(command)
    return command


def check_bump(bump_revision: int, mark_compacted: bool) -> None:
    """Raises click.UsageError if only one of the two options is given."""
    if bool(bump_revision) != mark_compacted:
        raise click.UsageError("--mark-compacted required if --bump-revision > 0, and only then")


def make_member(
    file: Path, log_folder: Path | None, *, bump_revision: int, mark_compacted: bool, **member: str
) -> str:
    """Make the data directory of a new member from a database file of etcd. Returns a line on what it has."""
    from etcd_common.display.progress import waiting
    from etcd_server.interchange.load import Source
    from etcd_server.startup.restore import restore
    from etcd_server.storage.bolt.reader import BoltFile

    check_bump(bump_revision, mark_compacted)
    config = config_of(member)
    with BoltFile(file) as opened, waiting("writing the data directory"):
        made = restore(Source(opened), config, bump_revision, log_folder)
    return _described(config, made)


@contextmanager
def new_member(member: dict[str, Any], *, is_unique: bool = False) -> Iterator[str]:
    """The path for a temporary state.db, of which a member with these options is made at the end.

    It is in a private folder of the new data directory. That is not left behind if the block fails.
    is_unique: see `NewDirectory.fill`.
    """
    from etcd_common.display.progress import waiting
    from etcd_server.startup.restore import new_directory

    flags = dict(member)
    bump_revision = flags.pop("bump_revision")
    check_bump(bump_revision, flags.pop("mark_compacted"))
    config = config_of(flags)
    is_new = not os.path.lexists(config.data_dir)
    with ExitStack() as undoing:
        with new_directory(config) as directory:
            if is_new:
                undoing.callback(shutil.rmtree, config.data_dir, ignore_errors=True)
            yield directory.work_state_path
            with waiting("writing the data directory"):
                made = directory.fill_from_work_state(bump_revision, is_unique=is_unique)
        undoing.pop_all()
    echo(_described(config, made))


def _described(config: Config, made: Restored) -> str:
    loaded = made.loaded
    return (
        f"{config.data_dir}: {made.identity}, revision {loaded.revision}, {loaded.keys} keys, "
        f"{loaded.leases} leases, {loaded.users} users"
    )


def config_of(member: dict[str, str]) -> Config:
    """The settings of a server with these flags."""
    from etcd_server.config.settings import load, parse_command_line

    member = {**member, "data_dir": member["data_dir"] or f"{member['name']}.etcd"}
    arguments = [f"--{name.replace('_', '-')}={value}" for name, value in member.items()]
    return load(parse_command_line(arguments), {}).config
