"""``etcd-py-agent init``: from a sample to a working configuration, and its first plan.

It writes all files or none: if the result does not load, the previous files are restored. It writes no key
and no destination, and does not call systemctl.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from etcd_agent.apply.preview import Change
from etcd_agent.cli import preview, terminal
from etcd_agent.cli.samples import OWN_TEMPLATE, Sample, literal, samples, template_text, with_settings
from etcd_agent.cli.support import CHANGES, common, read, selected, store_of
from etcd_agent.cli.terminal import echo
from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import instance_path, load
from etcd_agent.daemon import logs
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import ConfigError, FilesError, StoreError
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_common.display.streams import styled

_UNITS = "/etc/systemd/system"
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""Folders that the unit does not see, because of ProtectHome= and PrivateTmp=."""
_NO_PLUGIN = "none"
_LOCAL_STORE = "http://127.0.0.1:2379"
_AGENT_FILE = f"""\
#:schema /usr/share/etcd-py-agent/schemas/agent.json
# Settings of etcd-py-agent; etcd-py-agent.toml(5) explains all of them.

# The members of the store.
nodes = ["{_LOCAL_STORE}"]

# For https: the trusted authorities, and this agent's certificate and key.
#client_cakeys = "ca.crt"
#client_cert = "agent.crt"
#client_key = "agent.key"

# Manifests, old generations of files, and the status.
#state_dir = "/var/lib/etcd-py-agent"
"""
_SETTINGS = {
    "cacert": "client_cakeys",
    "cert": "client_cert",
    "key": "client_key",
    "username": "username",
    "password_file": "password_file",
    "report": "report.enabled",
    "group": "rollout.group",
    "listen": "http.listen",
    "metrics_listen": "http.metrics_listen",
}
"""Option: the setting of agent.toml that gets its value."""
_PATHS = ("cacert", "cert", "key", "password_file")
_FILE = click.Path(exists=True, dir_okay=False, path_type=str)


@dataclass(frozen=True, slots=True)
class Place:
    """The agent that is configured: its agent.toml, and its name among the agents of the host."""

    path: str
    instance: str | None

    @property
    def is_packaged(self) -> bool:
        """Whether the unit of the package reads this file."""
        return self.path == instance_path(self.instance)

    @property
    def unit(self) -> str:
        return "etcd-py-agent" if self.instance is None else f"etcd-py-agent@{self.instance}"

    @property
    def command(self) -> str:
        """The start of a command line for this agent."""
        config = () if self.is_packaged else ("--config", self.path)
        return shlex.join(
            ["etcd-py-agent", *config, *(("--instance", self.instance) if self.instance else ())]
        )


def _checked(convert: Callable[[Any], Any]) -> Callable[[str], Any]:
    """A converter of settings as the type of an option or of an answer."""

    def check(text: str) -> Any:
        try:
            return convert(text)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None

    return check


def _members(text: str) -> list[str]:
    return list(converters.endpoints(text.split(",")))


def _target(text: str) -> str:
    if not text.isprintable() or text.endswith("/") or os.path.isdir(text) or not text:
        raise ValueError(f"expected the path of a file, not {text!r}")
    return os.path.abspath(text)


def _prefix(text: str) -> str:
    if not text.isprintable() or "=" in text or not tables.key_path(text):
        raise ValueError(f'expected a key such as "/app", not {text!r}')
    return tables.key_path(text)


def _plugins() -> dict[str, Sample]:
    known = samples()
    return {_NO_PLUGIN: known.pop(OWN_TEMPLATE), **known}


@click.command()
@click.option("--store", type=_checked(_members), metavar="URL[,URL]", help="the members of the store")
@click.option("--cacert", type=_FILE, help="for https: the authorities that signed the members' certificates")
@click.option("--cert", type=_FILE, help="for https: this agent's certificate")
@click.option("--key", type=_FILE, help="its key, with mode 0600")
@click.option("--username", metavar="NAME", help="a user of the store")
@click.option("--password-file", type=_FILE, help="its password, with mode 0600")
@click.option(
    "--plugin",
    type=click.Choice(list(_plugins())),
    metavar="NAME",
    help=f"what to configure: {', '.join(_plugins())}",
)
@click.option("--target", type=_checked(_target), metavar="FILE", help="the file that the agent will write")
@click.option(
    "--prefix", type=_checked(_prefix), metavar="KEY", help="the key above all keys of the resource"
)
@click.option(
    "--name",
    type=_checked(converters.name),
    metavar="NAME",
    help="the name of the resource  [default: the plugin's]",
)
@click.option(
    "--reload",
    "unit",
    metavar="UNIT",
    help="the unit to reload after a change",
)
@click.option(
    "--report", is_flag=True, default=None, help="report this host's state to the store, for `fleet`"
)
@click.option("--group", metavar="NAME", help="the rollout group: its hosts change one after the other")
@click.option("--listen", metavar="ADDRESS", help="serve /metrics and /status, for example on 127.0.0.1:9479")
@click.option("--metrics-listen", metavar="ADDRESS", help="serve /metrics to other hosts, as on 0.0.0.0:9480")
@click.option("--plan/--no-plan", default=True, help="connect to the store and show the plan (default)")
@click.option("--force", is_flag=True, help="overwrite a resource file, template or drop-in that differs")
@click.pass_context
def init(context: click.Context, /, **options: Any) -> None:
    """Write a working configuration and show its plan.

    Writes a commented resource file, a template (with --plugin none) and a drop-in that lets the agent's unit
    write the target, and sets the store in agent.toml. Without --plugin it asks questions. Run it again to
    add another resource. It writes no key, and does not touch the target.

    Exit status 0: done; 3 or 4: the files are written, but a check failed or the store is unreachable.

    \b
    Examples:
      etcd-py-agent init
      etcd-py-agent init --plugin nginx --store https://10.0.0.1:2379 \\
          --cacert ca.crt --cert web1.crt --key web1.key --report
      etcd-py-agent init --plugin none --target /etc/app.conf --reload app.service
      etcd-py-agent --config try/agent.toml init --plugin files --target try/app.json
    """
    logs.set_up("warning", "text")
    instance = common(context, "instance")
    place = Place(os.path.abspath(common(context, "path") or instance_path(instance)), instance)
    dns = {name: common(context, name) for name in ("srv_domain", "srv_record")}
    if options["plugin"] is None:
        if not terminal.is_interactive():
            raise click.UsageError("expected --plugin, because there is no terminal for questions", context)
        _ask(options, place, store_known=any(dns.values()))
    sample = _plugins()[options["plugin"]]
    name = options["name"] or (sample.prefix[1:] if options["plugin"] == _NO_PLUGIN else options["plugin"])
    sample = sample.adapted(options["prefix"] or sample.prefix, options["target"] or sample.target)
    with ExitStack() as undo:
        done = [_write(place.path, _agent_file(place, options, dns), undo, force=True)]
        for path, text in _files(place, load(place.path, instance), name, sample, options).items():
            done.append(_write(path, text, undo, force=options["force"]))
        config = load(place.path, instance)
        applier_of(config)  # the plugins check their settings
        # The unit can only be allowed to write a folder that exists.
        done += [f"created    {each}/" for each in _folders(sample) if _make_folder(Path(each), undo)]
        undo.pop_all()
    echo(*done)
    for path in _hidden(config, sample) if place.is_packaged else ():
        echo(
            styled(f"warning: {place.unit}.service cannot see {path}: move it to /etc or /srv", fg="yellow"),
            err=True,
        )
    (resource,) = selected(config, [name])
    examples = {config.prefix + key: value for key, value in sample.examples.items()}
    status = 0
    if options["plan"]:
        status, examples = _first_plan(place, config, resource, examples)
    echo("", styled("Next:", bold=True))
    for line in _next_steps(place, resource, examples, failed=status != 0):
        echo(f"  {line}")
    sys.exit(status)


def _ask(options: dict[str, Any], place: Place, *, store_known: bool) -> None:
    """Ask for what the options do not say."""

    def ask(name: str, question: str, default: str | None, kind: Any) -> None:
        if options[name] is None:
            answer = click.prompt(
                question, default, value_proc=lambda text: text and kind(text), show_default=bool(default)
            )
            options[name] = answer or None

    present = load(place.path, place.instance) if os.path.exists(place.path) else None
    if not store_known and (present is None or present.srv is None):
        nodes = ",".join(present.nodes) if present else _LOCAL_STORE
        ask("store", "Members of the store, with commas", nodes, _checked(_members))
    secure = any(url.lower().startswith("https:") for url in options["store"] or ())
    if secure and (present is None or present.credentials.client_cakeys is None):
        ask("cacert", "File of the certificate authority (empty: those of the system)", "", _FILE)
        ask("cert", "File of this agent's certificate (empty: none)", "", _FILE)
        if options["cert"]:
            ask("key", "File of its key", None, _FILE)
    plugins = _plugins()
    echo("", *(f"  {name:13s}{sample.summary}" for name, sample in plugins.items()), "")
    ask("plugin", "Plugin", _NO_PLUGIN, _checked(tables.choice(*plugins)))
    sample = plugins[options["plugin"]]
    ask("target", "File that the agent will write", sample.target, _checked(_target))
    ask("prefix", "Prefix of its keys", sample.prefix, _checked(_prefix))
    if sample.unit is not None:
        ask("unit", "Unit of the service", sample.adapted(options["prefix"], options["target"]).unit, str)
    elif "\n#[reload]" in sample.text:
        ask("unit", "Unit to reload after a change (empty: none)", "", str)
    echo()


# --- the files ----------------------------------------------------------------------------------------------


def _agent_file(place: Place, options: Mapping[str, Any], dns: Mapping[str, str | None]) -> str:
    """The text of agent.toml: the present one with the options, or a new one."""
    settings: dict[str, Any] = {}
    if options["store"] or any(dns.values()):
        settings = {"nodes": options["store"], **dns}
    for option, setting in _SETTINGS.items():
        if (value := options[option]) is not None:
            settings[setting] = os.path.abspath(value) if option in _PATHS else value
    if os.path.exists(place.path):
        tables.read_toml(place.path)  # its errors name the line
        return with_settings(tables.read_text(place.path), settings, place.path)
    if not place.is_packaged:
        settings["state_dir"] = f"{os.path.dirname(place.path)}/state"
    return with_settings(_AGENT_FILE, settings, place.path)


def _files(
    place: Place, config: AgentConfig, name: str, sample: Sample, options: Mapping[str, Any]
) -> dict[str, str]:
    """The texts of the resource file, its template and the drop-in, by path."""
    path = f"{config.confdir}/conf.d/{name}.toml"
    files = {path: sample.with_unit(options["unit"], path) if options["unit"] else sample.text}
    if options["plugin"] == _NO_PLUGIN:
        source = f"{name}{Path(sample.target).suffix}.j2"
        files[path] = files[path].replace(literal(sample.templates[0]["src"]), literal(source))
        files[f"{config.template_dir}/{source}"] = template_text()
    units = _UNITS if place.is_packaged else config.confdir
    files[f"{units}/{place.unit}.service.d/{name}.conf"] = _drop_in(name, sample)
    return files


def _folders(sample: Sample) -> list[str]:
    return sorted({os.path.dirname(template["dest"]) for template in sample.templates})


def _hidden(config: AgentConfig, sample: Sample) -> list[str]:
    """Files that work on the command line, but not in the unit."""
    known = config.credentials
    paths = (known.client_cakeys, known.client_cert, known.client_key, known.password_file, sample.target)
    return [path for path in paths if path and any(map(Path(path).is_relative_to, _HIDDEN))]


def _drop_in(name: str, sample: Sample) -> str:
    """The drop-in that lets the agent's unit write the sample's files and run its checks."""
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%"})
    lines = [
        f"# For the resource {name}. The agent's unit can only write to the folders that it names.",
        "# A file is replaced by renaming, so its folder is named, not the file.",
        "[Service]",
        *(f'ReadWritePaths="-{folder.translate(escapes)}"' for folder in _folders(sample)),
        *sample.directives,
    ]
    return "\n".join(lines) + "\n"


def _write(path: str, text: str, undo: ExitStack, *, force: bool) -> str:
    """Write a file, and add its restoration to ``undo``. Returns a line that says what was done."""
    file, content = Path(path), os.fsencode(text)
    try:
        before = file.read_bytes() if file.exists() else None
        if before == content:
            return f"unchanged  {path}"
        if before is None:
            _make_folder(file.parent, undo)
            file.touch(0o644)
            undo.callback(file.unlink)
        elif not force:
            raise ConfigError(
                f"{path} exists and differs: choose another --name, or overwrite it with --force"
            )
        file.write_bytes(content)
    except OSError as error:
        raise FilesError(_unwritable(path, error)) from error
    if before is not None:
        undo.callback(file.write_bytes, before)
    return f"{'created' if before is None else 'changed':11s}{path}"


def _make_folder(folder: Path, undo: ExitStack) -> bool:
    """Create a folder and those above it. False if it exists."""
    try:
        if folder.is_dir():
            return False
        _make_folder(folder.parent, undo)
        folder.mkdir(0o755)
    except OSError as error:
        raise FilesError(_unwritable(str(folder), error)) from error
    undo.callback(folder.rmdir)
    return True


def _unwritable(path: str, error: OSError) -> str:
    hint = "; run as root, or choose other places with --config and --target"
    return f"{path}: cannot be written: {error.strerror}{hint if isinstance(error, PermissionError) else ''}"


# --- the first plan -----------------------------------------------------------------------------------------


def _first_plan(
    place: Place, config: AgentConfig, resource: Resource, examples: dict[str, str]
) -> tuple[int, dict[str, str]]:
    """Show the plan. Returns the exit status, and the examples unless the store has keys of the resource."""
    echo()
    with store_of(config) as store:
        try:
            if read(config, store, resource).entries:
                examples = {}
        except StoreError as error:
            echo(styled(f"There is no plan: {error}", fg="red"), err=True)
            echo(f"Start the store, or correct its address and credentials in {place.path}.", err=True)
            return error.exit_status, examples
        if examples:
            echo(
                f"The store has no keys below {resource.prefix} yet. This is the plan with example keys:", ""
            )
        change = Change({key: value.encode() for key, value in examples.items()})
        found = preview.previews(config, store, [resource], change)
    preview.show(found)
    status = preview.exit_status(found)
    return (0 if status == CHANGES else status), examples


def _next_steps(
    place: Place, resource: Resource, examples: Mapping[str, str], *, failed: bool
) -> Iterator[str]:
    """Lines for a shell."""
    if failed:
        yield f"# correct the error above; the settings of the resource are in {resource.source}"
    if examples:
        yield f"{place.command} put \\"
        for number, (key, value) in enumerate(examples.items(), start=1):
            yield f"    {shlex.quote(f'{key}={value}')}" + (" \\" if number < len(examples) else "")
    elif failed:
        yield f"{place.command} plan"
    if place.is_packaged:
        yield f"systemctl daemon-reload && systemctl enable {place.unit} && systemctl restart {place.unit}"
        yield f"{place.command} status"
    else:
        yield f"{place.command} run"
