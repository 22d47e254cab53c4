"""Writes the manual pages and the completions of all commands: pages.py DIRECTORY.

They are generated from the flags, options and commands of the programs and from docs/, so they always agree
with them. DIRECTORY gets man1, man5, man8, bash, zsh and fish; and for the agent schemas, and plugins with
their manuals.
"""

from __future__ import annotations

import inspect
import json
import os
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import click
from click.shell_completion import BashComplete, FishComplete, ShellComplete, ZshComplete
from etcd_py_firewall import cli as firewall
from roff import bold, escaped, example, head, markdown, paragraph, section, subsection, term

from etcd_agent.cli.editors import schema_of
from etcd_agent.cli.main import cli as agent
from etcd_agent.cli.samples import OWN_TEMPLATE, samples, template_text
from etcd_agent.config import json_schema
from etcd_ctl import commands as ctl
from etcd_server.config.flags import GROUPS, HONOURED, Flag, Kind
from etcd_server.proxy.flags import COMMANDS as PROXIES
from etcd_server.startup.commands import USAGE
from etcd_server.utl.main import commands as utl
from etcd_server.version import VERSION

ROOT = Path(__file__).resolve().parents[2]
SEE = {
    "etcd-py": "etcd-py.conf(5), etcd-pyctl(1), etcd-py-firewall(8)",
    "etcd-pyctl": "etcd-py(8), etcd-pyutl(8)",
    "etcd-pyutl": "etcd-py(8), etcd-pyctl(1)",
    "etcd-py-agent": "etcd-py-agent.toml(5), etcd-py(8)",
    "etcd-py-firewall": "etcd-py(8), firewall-cmd(1)",
    "etcd-py.conf": "etcd-py(8), systemd.exec(5)",
    "etcd-py-agent.toml": "etcd-py-agent(8)",
}
COMMANDS = {
    "etcd-pyctl": (ctl, 1),
    "etcd-pyutl": (utl, 8),
    "etcd-py-agent": (agent, 8),
    "etcd-py-firewall": (firewall, 8),
}
LINKS = {"etcdctl": "etcd-pyctl", "etcdutl": "etcd-pyutl"}
"""The names of etcd's programs, by which another package links to ours."""
SHELLS: dict[str, type[ShellComplete]] = {"bash": BashComplete, "zsh": ZshComplete, "fish": FishComplete}
_SERVER_SETTINGS = {
    "/etc/etcd-py/etcd-py.conf": "Settings, as variables of the unit etcd-py.service.",
    "/etc/etcd-py/etcd-py.toml": "Settings, when ETCD_CONFIG_FILE names this file.",
}
_AGENT_SETTINGS = {
    "/etc/etcd-py-agent/agent.toml": "The settings of the agent.",
    "/etc/etcd-py-agent/conf.d/*.toml": "The resources.",
    "/etc/etcd-py-agent/conf.d/*.toml.sample": "Commented samples of resources; the agent ignores them.",
    "/etc/etcd-py-agent/templates": "The templates.",
    "/etc/etcd-py-agent/services.d/*.toml": "The services that the agent registers.",
    "/usr/share/etcd-py-agent/schemas": "JSON Schemas of the settings, resources and services, for editors.",
}
FILES = {
    "etcd-py": {**_SERVER_SETTINGS, "/var/lib/etcd-py": "The data."},
    "etcd-py.conf": _SERVER_SETTINGS,
    "etcd-pyctl": {
        "/usr/share/doc/etcd-py/docs/reference/etcd-pyctl.md": "Times, internal keys, and all commands.",
        "~/.config/etcd-py/profiles": "Saved logins. Each option can also be set by a variable ETCDCTL_NAME.",
        "/etc/etcd-py-client": "The logins of programs.",
    },
    "etcd-pyutl": {
        "/var/lib/etcd-py": "The data directory of etcd-py.service.",
        "/usr/share/doc/etcd-py/docs/how-to/backups.md": "The guide to backups and restores.",
    },
    "etcd-py-agent": {
        **_AGENT_SETTINGS,
        "/etc/etcd-py-agent/plugins.d/*.py": "Local plugins.",
        "/etc/systemd/system/etcd-py-agent.service.d": "Drop-ins with the folders that the unit may write.",
        "/var/lib/etcd-py-agent": "The status, the audit log, and the old generations of files.",
        "/run/etcd-py-agent": "The locks of destinations.",
        "/usr/share/doc/etcd-py-agent": "The guides; start with docs/tutorials/first-hour.md.",
    },
    "etcd-py-agent.toml": _AGENT_SETTINGS,
    "etcd-py-firewall": {"/etc/firewalld/zones": "firewalld keeps the permanent configuration here."},
}
SITE = "/usr/share/doc/etcd-py-libs/html/index.html"
SETTINGS_EXAMPLE = """\
ETCD_NAME="host1"
ETCD_LISTEN_CLIENT_URLS="http://127.0.0.1:2379,http://10.0.0.1:2379"
ETCD_ADVERTISE_CLIENT_URLS="http://10.0.0.1:2379"
"""
AGENT_SECTIONS = {
    "Settings": "agent.toml",
    "Resource files": "Resource files: `conf.d/*.toml`",
    "Service files": "Service files: `services.d/*.toml`",
    "Schemas": "Schemas",
}
"""Title in the manual: heading in docs/reference/agent-settings.md."""


def files_section(name: str) -> str:
    files = {**FILES[name], SITE: "The manual, with a search."}
    return section("Files", *(term(bold(path), text) for path, text in files.items()))


# --- the server ---------------------------------------------------------------------------------------------


def honoured() -> Iterator[tuple[str, tuple[Flag, ...]]]:
    return ((group, flags) for group, flags in GROUPS.items() if flags[0].support is HONOURED)


def meaning(flag: Flag) -> str:
    choices = f" One of: {', '.join(flag.choices)}." if len(flag.choices) > 1 else ""
    switch = flag.kind is Kind.SWITCH and flag.default == "false"
    default = f" Default: {flag.default}" if flag.default and not switch else ""
    return flag.help + choices + default


def flag_terms(flags: tuple[Flag, ...]) -> str:
    return "".join(term(bold(f"--{flag.name}"), meaning(flag)) for flag in flags)


def proxy_sections() -> Iterator[str]:
    for name, proxy in PROXIES.items():
        yield subsection(f"etcd-py {name} start", paragraph(proxy.summary), flag_terms(proxy.flags))


def server_page() -> str:
    synopsis, _, rest = USAGE.partition("\n\nExamples:\n\n")
    examples, _, notes = rest.partition("\n\n")
    return (
        head("etcd-py", 8, "System administration", VERSION)
        + section("Name", f"etcd\\-py \\- {escaped('a member of a distributed key-value store')}\n")
        + section("Synopsis", example(inspect.cleandoc(synopsis.partition("\n\n")[2])))
        + section("Description", *(paragraph(" ".join(each.split())) for each in notes.split("\n\n") if each))
        + section("Flags", *(subsection(group, flag_terms(flags)) for group, flags in honoured()))
        + section("Proxies", *proxy_sections())
        + section("Exit status", *(term(bold(n), text) for n, text in exit_statuses().items()))
        + files_section("etcd-py")
        + section("Examples", example(inspect.cleandoc(examples)))
        + section("See also", escaped(SEE["etcd-py"]) + "\n")
    )


def exit_statuses() -> dict[str, str]:
    """The exit statuses in the docstring of the server's command line."""
    said = " ".join((inspect.getdoc(sys.modules["etcd_server.startup.commands"]) or "").split())
    return dict(re.findall(r"(\d+): ([^.]+\.)", said))


def settings_page() -> str:
    variables = (
        subsection(
            group, *(term(bold(flag.environment_name), meaning(flag)) for flag in flags if group != "General")
        )
        for group, flags in honoured()
        if group != "General"
    )
    return (
        head("etcd-py.conf", 5, "File formats", VERSION)
        + section("Name", f"{escaped('etcd-py.conf, etcd-py.toml')} \\- settings of etcd\\-py\n")
        + section(
            "Description",
            paragraph(
                '`/etc/etcd-py/etcd-py.conf` is read by etcd-py.service: lines `NAME="value"`, and comments '
                "that begin with #. The flag `--a-b` of etcd-py(8) is the variable `ETCD_A_B`."
            ),
            paragraph(
                'With `ETCD_CONFIG_FILE="/etc/etcd-py/etcd-py.toml"` there, all settings are taken from that '
                'file, in TOML with the names of the flags as keys: `a-b = "value"`.'
            ),
            paragraph("A change has an effect after `systemctl restart etcd-py`."),
        )
        + section("Variables", *variables)
        + files_section("etcd-py.conf")
        + section("Examples", paragraph("A member that other hosts can reach:"), example(SETTINGS_EXAMPLE))
        + section("See also", escaped(SEE["etcd-py.conf"]) + "\n")
    )


# --- commands made with click -------------------------------------------------------------------------------


def help_blocks(text: str) -> str:
    """The text of a help: paragraphs, and blocks that click does not wrap."""
    shown = []
    for block in inspect.cleandoc(text).split("\n\n"):
        lines = block.splitlines()
        if lines and lines[0] == "\b":
            shown.append(example("\n".join(lines[1:])))
        else:
            shown.append(paragraph(" ".join(lines)))
    return "".join(shown)


def context_of(command: click.Command, name: str, parent: click.Context | None = None) -> click.Context:
    return click.Context(command, info_name=name, parent=parent, **command.context_settings)


def options_of(command: click.Command, context: click.Context) -> str:
    terms = []
    for parameter in command.get_params(context):
        record = parameter.get_help_record(context)
        if record is not None and record[1]:
            terms.append(term(bold(record[0]), record[1]))
    return "".join(terms)


def subcommands(command: click.Command, context: click.Context, path: str = "") -> str:
    """All subcommands, with their own subcommands."""
    if not isinstance(command, click.Group):
        return ""
    shown = []
    for name in command.list_commands(context):
        below = command.get_command(context, name)
        assert below is not None
        inner = context_of(below, name, context)
        usage = " ".join([f"{path}{name}", *below.collect_usage_pieces(inner)])
        shown.append(subsection(usage, help_blocks(below.help or ""), options_of(below, inner)))
        shown.append(subcommands(below, inner, f"{path}{name} "))
    return "".join(shown)


def cut_block(text: str, title: str) -> tuple[str, str]:
    """The lines of the block "TITLE:" of a help, and the help without that block."""
    found = re.search(rf"^\x08\n{title}:\n((?:  .*\n?)+)\n?", text, re.MULTILINE)
    assert found, f"a program's help needs the block {title}"
    return textwrap.dedent(found[1]), text.replace(found[0], "").strip()


def command_page(name: str, command: click.Group, volume: int) -> str:
    context = context_of(command, name)
    first, _, rest = inspect.cleandoc(command.help or "").partition("\n\n")
    examples, rest = cut_block(rest, "Examples")
    statuses, rest = cut_block(rest, "Exit status")
    meanings = (line.split(maxsplit=1) for line in statuses.splitlines())
    title = "User commands" if volume == 1 else "System administration"
    return (
        head(name, volume, title, VERSION)
        + section("Name", f"{escaped(name)} \\- {escaped(' '.join(first.split()).rstrip('.'))}\n")
        + section("Synopsis", paragraph(f"**{name}** {' '.join(command.collect_usage_pieces(context))}"))
        + (section("Description", help_blocks(rest)) if rest else "")
        + section("Options", options_of(command, context))
        + section("Commands", subcommands(command, context))
        + section("Exit status", *(term(bold(status), text) for status, text in meanings))
        + files_section(name)
        + section("Examples", example(examples))
        + section("See also", escaped(SEE[name]) + "\n")
    )


# --- pages from docs/ ---------------------------------------------------------------------------------------


def document_section(text: str, heading: str) -> str:
    """The text below a heading of the second level."""
    found = re.search(rf"^## {re.escape(heading)}$\n(.*?)(?=^## |\Z)", text, re.MULTILINE | re.DOTALL)
    assert found, heading
    return found[1]


def reference_page(name: str) -> str:
    """A page of docs/reference with the path after each link, because a manual page has no links."""

    def with_path(link: re.Match[str]) -> str:
        return f"{link[1]} ({os.path.normpath(f'docs/reference/{link[2] or name}')})"

    text = (ROOT / "docs/reference" / name).read_text()
    text = re.sub(r"^(<!-- .* -->|\*Generated .*\*)$", "", text, flags=re.MULTILINE)
    return re.sub(r"\[((?:`[^`\n]+`|[^][`])+)\]\((?!\))([\w./-]+\.md)?(?:#[\w-]+)?\)", with_path, text)


def agent_settings_page() -> str:
    document = reference_page("agent-settings.md")
    functions = reference_page("templates.md").partition("\n")[2]
    return (
        head("etcd-py-agent.toml", 5, "File formats", VERSION)
        + section(
            "Name", f"{escaped('etcd-py-agent.toml')} \\- settings and resources of etcd\\-py\\-agent\n"
        )
        + section(
            "Description",
            paragraph(
                "`/etc/etcd-py-agent/agent.toml` has the settings of the agent, "
                "`/etc/etcd-py-agent/conf.d/*.toml` the resources that it keeps, and "
                "`/etc/etcd-py-agent/templates` their templates. "
                "The guides that this page names are below `/usr/share/doc/etcd-py-agent`."
            ),
        )
        + "".join(
            section(title, markdown(document_section(document, heading)))
            for title, heading in AGENT_SECTIONS.items()
        )
        + section("Templates", markdown(functions))
        + files_section("etcd-py-agent.toml")
        + section(
            "Examples",
            paragraph("A resource, as `etcd-py-agent init --plugin none` writes it:"),
            example(samples()[OWN_TEMPLATE].text),
            paragraph("Its template:"),
            example(template_text()),
        )
        + section("See also", escaped(SEE["etcd-py-agent.toml"]) + "\n")
    )


# --- completions --------------------------------------------------------------------------------------------


def server_completions() -> dict[str, str]:
    """{shell: script} of etcd-py, whose command line is not click's."""
    flags = [(flag.name, flag.help) for _, group in honoured() for flag in group]
    of_proxies = {flag.name: flag.help for proxy in PROXIES.values() for flag in proxy.flags}
    flags = list((of_proxies | dict(flags)).items())
    own = ["setup", "join", "renew", "recover", "check-config", "verify", "rekey", "version"]
    commands = " ".join([*own, *PROXIES])
    words = " ".join([commands, "start", *(f"--{name}" for name, _ in flags)])
    fish = [f"complete -c etcd-py -l {name} -d '{text.replace(chr(39), '')}'" for name, text in flags]
    zsh = [
        f"  '--{name}[{re.sub(r'[][:]', '', text).replace(chr(39), '')}]:value:_files'"
        for name, text in flags
    ]
    return {
        "bash": f"complete -o default -W '{words}' etcd-py\n",
        "zsh": "#compdef etcd-py\n_arguments \\\n" + " \\\n".join(zsh) + "\n",
        "fish": "\n".join([*fish, f"complete -c etcd-py -n __fish_use_subcommand -a '{commands}'"]) + "\n",
    }


def completion(shell: str, name: str, command: click.Command) -> str:
    variable = f"_{LINKS.get(name, name).upper().replace('-', '_')}_COMPLETE"
    return SHELLS[shell](command, {}, name, variable).source() + "\n"


def main() -> None:
    folder = Path(sys.argv[1])
    pages = {
        "man8/etcd-py.8": server_page(),
        "man5/etcd-py.conf.5": settings_page(),
        "man5/etcd-py.toml.5": ".so man5/etcd-py.conf.5\n",
        "man5/etcd-py-agent.toml.5": agent_settings_page(),
    }
    for name, (command, volume) in COMMANDS.items():
        pages[f"man{volume}/{name}.{volume}"] = command_page(name, command, volume)
        for shell in SHELLS:
            pages[file_of(shell, name)] = completion(shell, name, command)
    for link, name in LINKS.items():
        command, volume = COMMANDS[name]
        pages[f"man{volume}/{link}.{volume}"] = f".so man{volume}/{name}.{volume}\n"
        for shell in SHELLS:
            pages[file_of(shell, link)] = completion(shell, link, command)
    for shell, script in server_completions().items():
        pages[file_of(shell, "etcd-py")] = script
    for kind in json_schema.FILES:
        pages[f"schemas/{kind}.json"] = json.dumps(schema_of(kind), indent=1) + "\n"
    for manual in ROOT.glob("plugins/*/README.md"):
        pages[str(manual.relative_to(ROOT))] = manual.read_text()
    for path, text in pages.items():
        target = folder / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text)


def file_of(shell: str, name: str) -> str:
    """The path where the shells look for the completion of a command."""
    return {"bash": f"bash/{name}", "zsh": f"zsh/_{name}", "fish": f"fish/{name}.fish"}[shell]


if __name__ == "__main__":
    main()
