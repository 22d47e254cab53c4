"""Says which generator writes which part of which page, and puts the parts between the pages' marks."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping

from tools.reference import (
    alerts,
    commands,
    errors,
    exit_statuses,
    findings,
    library,
    log_lines,
    metrics,
    plugins,
    server,
    settings,
    templates,
)
from tools.reference.descriptions import ROOT, Mismatch

PARTS: Mapping[str, Mapping[str, Callable[[], str]]] = {
    "agent": {"commands": commands.of_agent},
    "agent-settings": {
        "agent.toml": settings.of_agent,
        "resources": settings.of_resources,
        "confd": settings.of_confd,
        "services": settings.of_services,
    },
    "client": {"library": library.of_client},
    "configuration": {"flags": server.member_flags},
    "doctor": {"findings": findings.checks, "alerts": alerts.sections},
    "errors": {"errors": errors.tables},
    "etcd-pyctl": {"commands": commands.of_ctl},
    "etcd-pyutl": {"commands": commands.of_utl},
    "exit-statuses": {"statuses": exit_statuses.statuses},
    "log-lines": {"warnings": log_lines.warnings},
    "metrics": {"member": metrics.of_member, "agent": metrics.of_agent, "proxy": metrics.of_proxy},
    "plugin-api": {"hooks": library.hooks, "names": library.of_agent},
    "plugins": {"plugins": plugins.overview},
    "server": {"commands": server.commands, "firewall": commands.of_firewall, "rpcs": server.rpcs},
    "templates": {"functions": templates.functions},
}
"""By the name of a page, the generator of each part. The text outside of the parts is written by hand."""
NOTICE = "*Generated from the code by `make reference`.*"


def outdated() -> dict[str, str]:
    """Return the right text of each page that has another one, by its path. Raises Mismatch."""
    pages = {}
    for name, parts in PARTS.items():
        path = f"docs/reference/{name}.md"
        pages[path] = _read(path)
        for part, generate in parts.items():
            pages[path] = _with_part(path, pages[path], part, generate())
    for name in plugins.names():
        path = f"docs/reference/plugins/{name}.md"
        pages[path] = _with_part(
            path, f"# The plugin {name}\n\n{_marks(name, '')}\n", name, plugins.page(name)
        )
    return {path: text for path, text in pages.items() if text != _read(path)}


def _read(path: str) -> str:
    return (ROOT / path).read_text() if (ROOT / path).exists() else ""


def _marks(part: str, between: str) -> str:
    return f"<!-- generated: {part} -->\n{between}<!-- end of generated: {part} -->"


def _with_part(path: str, page: str, part: str, text: str) -> str:
    """Return the page with this text between the marks of a part."""
    begin, end = _marks(part, "").splitlines()
    if page.count(begin) != 1 or page.count(end) != 1:
        raise Mismatch(f"{path}: expected the lines {begin} and {end}, each once")
    between = f"\n{NOTICE}\n\n{_with_relative_links(text, path)}\n\n"
    return page.partition(begin)[0] + _marks(part, between) + page.partition(end)[2]


def _with_relative_links(text: str, path: str) -> str:
    """Generators link from the root of the repository, as in `](/docs/README.md)`; a page cannot."""
    folder = posixpath.dirname(f"/{path}")
    return re.sub(r"(?<=\]\()/[\w./-]+\.md", lambda link: posixpath.relpath(link[0], folder), text)
