"""`etcd-pyutl`: the commands of etcdutl for snapshots, without a running server, and more for files.

It reads snapshots and databases of etcd and etcd-py, and makes data directories for etcd-py from them.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

import click

from etcd_common.display.streams import echo, end
from etcd_server.utl.backup import backup
from etcd_server.utl.directory import defrag, migrate
from etcd_server.utl.options import check_bump, common_options, make_member, member_options, output_format
from etcd_server.utl.output import Figure, Unsupported, write
from etcd_server.utl.root_password import reset_root_password
from etcd_server.utl.sql import sql
from etcd_server.version import VERSION

PROGRAM, LINK = "etcd-pyutl", "etcdutl"
"""The program, and the name of the link by which scripts for etcdutl call it."""
COMPLETE = "_ETCD_PYUTL_COMPLETE"
"""The variable by which a shell asks for completions, as click names it."""
ETCDUTL_VERSION = "3.7.1"
"""The version of etcdutl whose commands this program has."""
FAILED, FEATURE, ARGUMENTS, INTERRUPTED = 1, 4, 128, 130


@click.group(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(VERSION, prog_name=PROGRAM)
@common_options
def commands() -> None:
    """Check and restore snapshots, query data, and take over those of an etcd, without a running server.

    \b
    Examples:
      etcd-pyctl --endpoints https://10.0.0.1:2379 snapshot save backup.db
      etcd-pyutl snapshot status backup.db -w table
      etcd-pyutl snapshot restore backup.db --data-dir /var/lib/etcd-py
      etcd-pyutl import /var/lib/etcd --data-dir /var/lib/etcd-py
      etcd-pyutl sql "SELECT key, value FROM keys WHERE key LIKE '/app/%'"

    \b
    Exit status:
      0    done
      1    the file or the directory cannot be used; a command or an option is unknown or missing
      4    the output format is not supported
      128  the arguments are wrong
      130  interrupted
    """


for command in (backup, defrag, migrate, reset_root_password, sql):
    commands.add_command(command)


@commands.group()
@common_options
def snapshot() -> None:
    """Check or restore a snapshot of etcd or etcd-py."""


@snapshot.command()
@click.argument("file", type=click.Path())
@common_options
def status(file: str) -> None:
    """Read a whole snapshot and print its hash, revision, number of keys, size and version.

    It fails if the file ends with a SHA-256 that does not match.

    \b
    Example:
      etcd-pyutl snapshot status backup.db -w table
    """
    from etcd_common.display.progress import waiting
    from etcd_common.display.sizes import size
    from etcd_server.interchange.status import check_checksum, has_checksum, status_of
    from etcd_server.storage.bolt.reader import BoltFile

    with BoltFile(file) as opened, waiting(f"reading {file}"):
        found = status_of(opened)
    figures = [
        Figure("hash", "Hash", "hash", f"{found.hash:x}", found.hash),
        Figure("revision", "Revision", "revision", str(found.revision), found.revision),
        Figure("total keys", "Keys", "totalKey", str(found.keys), found.keys),
        Figure("total size", "Size", "totalSize", size(found.size_bytes), found.size_bytes),
        Figure("version", "Version", "version", found.version, found.version),
    ]
    if has_checksum(file):  # a file that restore would refuse must not pass for a backup
        check_checksum(file)
    write(figures, output_format())


@commands.command()
@click.argument("file", type=click.Path())
@click.option("--rev", default=0, help="the latest revision to hash; 0: the latest of the file")
@common_options
def hashkv(file: str, rev: int) -> None:
    """Print the hash of the keys in a snapshot and of their history, as HashKV of a member.

    \b
    Example:
      etcd-pyutl hashkv backup.db
    """
    from etcd_common.display.progress import waiting
    from etcd_server.interchange.hashes import hash_kv
    from etcd_server.storage.bolt.reader import BoltFile

    with BoltFile(file) as opened, waiting(f"reading {file}"):
        value, revision, compacted = hash_kv(opened, rev)
    figures = [
        Figure("hash", "Hash", "hash", str(value), value),
        Figure("hash revision", "Hash revision", "hashRevision", str(revision), revision),
        Figure("compact revision", "Compact revision", "compactRevision", str(compacted), compacted),
    ]
    write(figures, output_format())


@snapshot.command()
@click.argument("file", type=click.Path())
@member_options
@click.option("--skip-hash-check", is_flag=True, help="accept a file without a valid SHA-256 at its end")
@click.option("--initial-memory-map-size", type=int, help="without effect, for scripts of etcdutl")
@common_options
def restore(file: str, skip_hash_check: bool, initial_memory_map_size: int, **member: Any) -> None:
    """Make the data directory of a new member from a snapshot.

    Run it for each member of the new cluster, with the same snapshot, --initial-cluster and
    --initial-cluster-token. Then start the members. Keys with their revisions and history, leases, users and
    roles are taken over. The cluster gets a new ID, which depends on the data: members of the old cluster,
    and members that were restored from other data, cannot mix with it.

    \b
    Example:
      etcd-pyutl snapshot restore backup.db --data-dir /var/lib/etcd-py
    """
    from etcd_server.interchange.status import check_checksum, has_checksum

    check_bump(member["bump_revision"], member["mark_compacted"])
    if not skip_hash_check:
        if not Path(file).is_file():
            raise click.ClickException(f"{file}: No such file")
        if not has_checksum(file):
            raise click.ClickException("snapshot missing hash but --skip-hash-check=false")
        check_checksum(file)
    echo(make_member(Path(file), None, **member), err=True)  # etcdutl has no standard output here


@commands.command(name="import")
@click.argument("source", type=click.Path())
@click.option("--source-wal-dir", default="", help="the --wal-dir of the etcd, if it has one")
@click.option("--leave-v2", is_flag=True, help="also if keys of the v2 API are left behind")
@member_options
def take_over(source: str, source_wal_dir: str, leave_v2: bool, **member: Any) -> None:
    """Make the data directory of a new member from the data of an etcd that is stopped.

    SOURCE is the data directory of the etcd or its subdirectory "member". A crashed etcd may have changes
    that are only in its log; they are taken over, too. A database file alone is accepted as well. For a
    cluster, import a copy of ONE directory on all hosts. The rest is as for `snapshot restore`.

    Keys of the v2 API are not taken over, so the directory is refused if it has some that v3 lacks.

    \b
    Example, for the first of three members:
      etcd-pyutl import /backup/default.etcd --data-dir /var/lib/etcd-py --name m1 \\
          --initial-cluster m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380 \\
          --initial-advertise-peer-urls http://10.0.0.1:2380
    """
    from etcd_server.interchange.wal import check_belongs, is_log
    from etcd_server.storage.bolt.reader import BoltFile

    path, log_folder = Path(source), None
    if path.is_dir():
        found = [each for each in (path / "member/snap/db", path / "snap/db") if each.is_file()]
        if not found:
            raise click.ClickException(
                f"{source}: not the data directory of an etcd: it has no member/snap/db"
            )
        path = found[0]
        log_folder = path.parents[1] / "wal"
    if not source_wal_dir and member["wal_dir"] and is_log(Path(member["wal_dir"])):
        # The flag was copied from etcd's command line. The new log cannot be there, so it means the old one.
        source_wal_dir, member["wal_dir"] = member["wal_dir"], ""
        note = "is the log of the etcd, and is only read; start etcd-py without this --wal-dir"
        echo(f"{source_wal_dir} {note}", err=True)
    if source_wal_dir:
        log_folder = Path(source_wal_dir)
        if not is_log(log_folder):
            raise click.ClickException(f"{log_folder}: not the --wal-dir of an etcd: it has no *.wal files")
        with BoltFile(path) as opened:
            check_belongs(log_folder, opened)
    elif log_folder is not None and not is_log(log_folder):
        raise click.ClickException(
            f"{log_folder}: the log of the etcd is not here; if it has --wal-dir, give that as "
            f"--source-wal-dir; if the log is lost, import {path}, which after a crash lacks the last changes"
        )
    if log_folder is not None and not leave_v2:
        _refuse_loss_of_v2_keys(path, log_folder)
    echo(make_member(path, log_folder, **member))


def _refuse_loss_of_v2_keys(database: Path, log_folder: Path) -> None:
    from etcd_common.display import printable
    from etcd_server.interchange.etcd_v2 import keys_only_in_v2

    if left := keys_only_in_v2(database, log_folder):
        raise click.ClickException(
            f"the import would leave behind keys of the v2 API, such as {printable(min(left))}; start "
            "etcd, and copy them to v3 with `etcd-pyctl migrate --once`, or give --leave-v2"
        )


@commands.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish", "powershell"]))
@common_options
def completion(shell: str) -> None:
    """Print the completion script of a shell.

    \b
    Example:
      source <(etcd-pyutl completion bash)
    """
    from etcd_common.completion import script

    click.echo(script(shell, COMPLETE))


@commands.command()
@common_options
def version() -> None:
    """Print the version of etcdutl whose commands this program has, and its own."""
    click.echo(f"etcdutl version: {ETCDUTL_VERSION}")
    click.echo(f"API version: {ETCDUTL_VERSION.rpartition('.')[0]}")
    click.echo(f"{PROGRAM} version: {VERSION}")


@contextmanager
def _one_line() -> Iterator[None]:
    """Raise the errors of files and settings as those of click."""
    from etcd_server.api.errors import EtcdError
    from etcd_server.config.settings import ConfigError
    from etcd_server.storage.errors import GOES_ON, StorageError

    try:
        yield
    except (StorageError, ConfigError, OSError, EtcdError) as error:
        # Unlike a member, a command does not go on after a full disk.
        raise click.ClickException(str(error).replace(GOES_ON, "run the command again")) from error


def _status_of(error: click.UsageError) -> int:
    """The exit status of etcdutl for this mistake in a command line."""
    parameter = getattr(error, "param", None)
    if getattr(parameter, "name", "") == "write_out":
        return FEATURE
    is_missing = isinstance(error, click.MissingParameter) and isinstance(parameter, click.Option)
    is_unknown = isinstance(error, click.NoSuchOption) or error.message.startswith("No such command")
    return FAILED if is_missing or is_unknown else ARGUMENTS


def main(arguments: list[str] | None = None) -> NoReturn:
    """The program: every failure is one line on standard error, and an exit status of `commands`' help."""
    text, status = "", 0
    name = LINK if os.path.basename(sys.argv[0]) == LINK else PROGRAM

    arguments = sys.argv[1:] if arguments is None else arguments
    if arguments[:1] == ["help"]:
        arguments = [*arguments[1:], "--help"]
    try:
        with _one_line():
            commands.main(arguments, name, COMPLETE, standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message())
    except click.UsageError as error:
        hint = f"; see {error.ctx.command_path} --help" if error.ctx else ""
        text = f"{error.format_message().rstrip('.')}{hint}"
        status = _status_of(error)
    except click.ClickException as error:
        text, status = error.format_message(), FEATURE if isinstance(error, Unsupported) else FAILED
    except (click.Abort, KeyboardInterrupt):
        status = INTERRUPTED
    if text:
        echo(f"Error: {text}", err=True)
    end(status)


if __name__ == "__main__":
    main()
