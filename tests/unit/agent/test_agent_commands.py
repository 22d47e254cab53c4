"""Commands with ``{{src}}`` and ``{{dest}}``: a shell never interprets the name of a file."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent import commands
from etcd_agent.model.settings import Command
from tests.unit.agent.support import Host, load_config, snapshot
from tests.waiting import WAIT_S

HOSTILE = [
    "a b",
    "x$(touch marker)",
    "x`touch marker`",
    "x;touch marker;",
    "x'; touch marker; '",
    'x"; touch marker; "',
    "x\\",
    "x&touch marker&",
    "x|touch marker",
    "*",
    "ä ${IFS}",
    "-n\u2028",
]
# Each prints the content of the file, with any text around the placeholder.
PLACES: list[Command] = [
    "cat {{src}}",
    'cat "{{src}}"',
    "cat '{{ .src }}'",
    "echo $(cat {{src}})",
    'echo "$(cat "{{src}}")"',
    "echo `cat '{{src}}'`",
    "cat <<END | xargs cat\n{{src}}\nEND\n",
    "cat <<'END' | xargs cat\n{{src}}\nEND\n",
    "sh -c 'cat {{src}}'",
    "eval cat '{{src}}'",
    ("cat", "{{src}}"),
    ("/bin/sh", "-c", "cat {{src}}"),
]


@pytest.mark.parametrize("command", PLACES, ids=str)
def test_no_quoting_lets_a_shell_interpret_a_file_name(command: Command, tmp_path: Path) -> None:
    for name in HOSTILE:
        path = tmp_path / name
        path.write_text("content\n")
        with commands.expanded(command, {"src": str(path), "dest": "/x"}) as expanded:
            result = commands.run(
                expanded if isinstance(expanded, tuple) else f"cd {tmp_path}; {expanded}", timeout_s=WAIT_S
            )
        assert (result.status, result.output) == (0, "content\n"), name
    assert not (tmp_path / "marker").exists()


def test_a_plain_path_is_inserted_unchanged() -> None:
    with commands.expanded("nginx -c {{src}} # {{dest}}", {"src": "/a/b.conf", "dest": "/c"}) as expanded:
        assert expanded == "nginx -c /a/b.conf # /c"


def test_check_and_reload_never_execute_a_key(tmp_path: Path) -> None:
    """The keys are shell commands, and the names of files that are checked and reloaded."""
    marker, seen = tmp_path / "marker", tmp_path / "seen"
    names = [f"x$(touch {marker.name})", f"x;touch {marker.name};", f"x' `touch {marker.name}` '"]
    text = f'''
[resource]
prefix = "/app"
keys = ["/up"]
[[template]]
contents = "{{{{ item.value }}}}"
for_each = "/up/*"
dest = "{tmp_path}/u-{{{{ item.name }}}}.conf"
[check]
cmd = """cd {tmp_path}; grep -q good "{{{{src}}}}" '{{{{src}}}}' && test ! -e "{{{{dest}}}}" """
[reload]
cmd = """cd {tmp_path}; cat "{{{{dest}}}}" '{{{{src}}}}' > {seen} """
'''
    host = Host(tmp_path, load_config(tmp_path, {"app": text}, {}))
    keys = {f"/app/up/{name}": "good" for name in names}
    assert host.applier.run(host.resource, snapshot(keys)).kind == "applied"
    assert all((tmp_path / f"u-{name}.conf").read_text() == "good" for name in names)
    assert seen.read_text() == "goodgood"
    assert not marker.exists()
