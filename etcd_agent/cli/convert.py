"""``etcd-py-agent convert``: writes an agent's folder from the configuration of confd or consul-template."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

import click

from etcd_agent.config.resource_file import load_resource
from etcd_agent.convert import confd, consul_template
from etcd_agent.errors import ConfigError, FilesError, RenderError, printable
from etcd_common.display.streams import echo


@click.command()
@click.argument("program", metavar="confd|consul-template", type=click.Choice(["confd", "consul-template"]))
@click.argument("source", metavar="DIR")
@click.option("--output", metavar="DIR", default="converted", show_default=True, help="where to write")
@click.option("--force", is_flag=True, help="replace files that exist in the output directory")
def convert(program: str, source: str, output: str, force: bool) -> None:
    """Translate the files of confd or consul-template.

    The files in DIR stay unchanged. Exit status 3 if something must be translated by hand.

    \b
    Examples:
      etcd-py-agent convert confd /etc/confd
      etcd-py-agent convert consul-template /etc/consul-template.d --output /tmp/agent
    """
    if os.path.realpath(output) == os.path.realpath(source):
        raise FilesError(f"{output}: the output needs a directory of its own")
    conversion = (confd if program == "confd" else consul_template).convert(source)
    files = {os.path.join(output, name): text for name, text in sorted(conversion.files.items())}
    _write(files, force=force)
    resources = [os.path.join(output, name) for name in conversion.files if name.startswith("conf.d/")]
    problems = [*conversion.problems, *_load_errors(resources)]
    for path in files:
        echo(path)
    for line in (*(f"note: {note}" for note in conversion.notes), *problems):
        echo(printable(line), err=True)
    echo(f"Resources converted: {len(resources)}. Places to finish by hand: {len(problems)}.")
    sys.exit(RenderError.exit_status if problems else 0)


def _write(files: dict[str, str], *, force: bool) -> None:
    existing = next(filter(os.path.lexists, files), None)
    if existing and not force:
        raise FilesError(f"{existing}: exists already; nothing was written (--force replaces it)")
    for path, text in files.items():
        try:
            os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
            with open(path, "w", encoding="utf-8", errors="backslashreplace", newline="") as file:
                file.write(text)
        except OSError as error:
            raise FilesError(f"{path}: cannot be written: {error.strerror}") from error


def _load_errors(resources: list[str]) -> Iterator[str]:
    for path in resources:
        try:
            load_resource(path)
        except ConfigError as error:
            yield str(error)
