"""``etcd-py-agent secret``: the private keys with which this host opens sealed values."""

from __future__ import annotations

from contextlib import suppress
from typing import BinaryIO

import click

from etcd_agent.cli.reload import reload_running_agent
from etcd_agent.cli.support import LoadConfig
from etcd_agent.cli.terminal import echo
from etcd_agent.disk.locks import is_locked
from etcd_agent.errors import AgentError, ConfigError, FilesError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.render.host_keys import add_keys, key_files
from etcd_agent.render.sealed import key_folder
from etcd_client.errors import InputError
from etcd_client.sealing import MOST_KEY_FILE_BYTES, private_keys


@click.group()
def secret() -> None:
    """Keep the private keys that open sealed values.

    They are in the directory agent.keys, beside agent.toml. A host can have several.
    """


@secret.command()
@click.argument("file", type=click.File("rb"), default="-")
@click.pass_obj
def add(load_config: LoadConfig, file: BinaryIO) -> None:
    """Add the private keys in FILE or on standard input.

    A running agent uses them at once.

    \b
    Example:
      ssh web1 etcd-py-agent secret add <shop.key
    """
    config = load_config()
    if file.isatty():
        raise ConfigError("expected the output of `etcd-pyctl secret keygen`, as a file or from a pipe")
    try:
        keys = private_keys(file.read(MOST_KEY_FILE_BYTES), "the input")
        added = add_keys(key_folder(config), keys, config.state_dir)
    except InputError as error:
        raise ConfigError(str(error)) from None
    except OSError as error:
        raise FilesError(f"{key_folder(config)}: cannot be written: {error.strerror}") from None
    for name in dict.fromkeys(key.public.id for key in keys):
        echo(
            f"Added the key pair {name}." if name in added else f"This host has the key pair {name} already."
        )
    if added:
        _tell_running_agent(config)


@secret.command("list")
@click.pass_obj
def list_(load_config: LoadConfig) -> None:
    """List the key pairs of this host.

    \b
    Example:
      etcd-py-agent secret list
    """
    folder = key_folder(load_config())
    try:
        with suppress(FileNotFoundError):
            next(folder.iterdir(), None)
    except OSError as error:
        raise FilesError(f"{folder}: cannot be read: {error.strerror}") from None
    for path, keys in key_files(folder).items():
        for key in keys:
            echo(f"{key.public.id}  {path}")
        if not keys:
            echo(f"Warning: {path} is damaged, or this user may not read it", err=True)


@secret.command()
@click.argument("key_pair", metavar="ID")
@click.pass_obj
def remove(load_config: LoadConfig, key_pair: str) -> None:
    """Remove a key pair from this host.

    An undo, a revert or a restored backup may still need it. The host then keeps its files.

    \b
    Example:
      etcd-py-agent secret remove 3f9c2a7be01d4c58
    """
    config = load_config()
    folder = key_folder(config)
    found = {
        path: keys for path, keys in key_files(folder).items() if key_pair in (k.public.id for k in keys)
    }
    if not found:
        raise ConfigError(f"{folder} has no key pair {key_pair}; `etcd-py-agent secret list` shows the IDs")
    try:
        for path, keys in found.items():
            others = {key.public.id: key for key in keys if key.public.id != key_pair}
            add_keys(folder, others.values(), config.state_dir, without=key_pair)
            if path.stem not in others:  # Otherwise the file has just been written anew.
                path.unlink()
    except OSError as error:
        raise FilesError(f"{folder}: cannot be written: {error.strerror}") from None
    echo(f"Removed the key pair {key_pair}.")
    _tell_running_agent(config)


def _tell_running_agent(config: AgentConfig) -> None:
    """Have the agent report its key pairs, and try its resources again."""
    try:
        if is_locked(config.state_dir):
            reload_running_agent(config.state_dir)
    except AgentError as error:
        echo(f"Warning: the running agent was not reloaded, and notices this later: {error}", err=True)
