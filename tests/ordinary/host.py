"""A host in a temporary folder, which the programs of any release can work on.

Stand-ins for systemctl and journalctl come first in its `PATH`, so no command reaches the machine's systemd.
"""

from __future__ import annotations

import os
import re
import shlex
import stat
import subprocess
import tomllib
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import reduce
from itertools import count
from operator import getitem
from pathlib import Path
from typing import Any

import tomlkit

from tests.limits import REQUEST_S, with_agent_limits
from tests.ordinary.model import DELETED, Keys, Setup
from tests.ordinary.release import Done, Release
from tests.ordinary.stores import PASSWORD, Store
from tests.ordinary.verdict import File
from tests.plugin_support import ended
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

AGENT_TOML = """\
nodes = ["{url}"]
state_dir = "<host>/state"
runtime_dir = "<host>/run"
{login}
[host]
id = "{name}"
labels = {{ env = "production" }}
"""
LOGIN = 'client_cakeys = "{ca_file}"\nusername = "<group>"\npassword_file = "<host>/password"'
SYSTEMCTL = """\
#!/bin/sh
# Each unit runs and is healthy. A reload or a restart leaves a file among those that are compared.
for unit; do :; done
case " $* " in
*" show "*)
    printf '%s\\n' LoadState=loaded ActiveState=active SubState=running Result=success NRestarts=0 \\
        CanReload=yes NeedDaemonReload=no "EnvironmentFiles=<files>/app.env (ignore_errors=no)" \\
        DropInPaths=<files>/app.service.d/50-etcd.conf ;;
*" daemon-reload "*) ;;
*reload*) : > "<files>/$unit was reloaded" ;;
*restart*) : > "<files>/$unit was restarted" ;;
esac
"""
_groups = (f"web{number}" for number in count(1))


class Host:
    """`fixture` gives the value of a placeholder that is no place on the host."""

    def __init__(
        self, folder: Path, setup: Setup, store: Store, fixture: Callable[[str], object], name: str = "lb1"
    ) -> None:
        self.folder, self.setup, self.store, self.name = folder, setup, store, name
        self._fixture = fixture
        # Roles outlive the keys of a case, so each host has a group of its own.
        self._places = {"host": folder, "files": folder / "files", "group": next(_groups)}
        self._options = ["--config", str(folder / "agent.toml")]
        self._variables = {"PATH": f"{folder}/bin:{os.environ['PATH']}"}

    def filled(self, text: str) -> str:
        """The text with the values of its placeholders."""
        return re.sub(r"<([a-z]\w*)>", lambda at: str(self._places.get(at[1]) or self._fixture(at[1])), text)

    def write(self, keys: Keys) -> None:
        self.store.write(self.setup.prefix, keys, self.filled)

    def agent(self, release: Release, command: str) -> Done:
        return release.run(["etcd-py-agent", *self._options, *self._words(command)], self._variables)

    def ctl(self, release: Release, command: str) -> Done:
        """Run a command of etcd-pyctl as an administrator."""
        variables = {**self._variables, **self.store.variables, "ETCDCTL_ENDPOINTS": self.store.url}
        return release.run(["etcd-pyctl", *self._words(command)], variables)

    @contextmanager
    def running_agent(self, release: Release) -> Iterator[None]:
        command = [release.programs / "etcd-py-agent", *self._options, "run"]
        process = subprocess.Popen(command, cwd=self.folder, env={**release.environment, **self._variables})
        try:
            yield
        finally:
            ended([process])

    @contextmanager
    def installed(self, release: Release) -> Iterator[Host]:
        """Set the host up with the release. Its service runs until the end of the block."""
        self._write_files()
        if self.setup.grants:
            self._invite(release)
        with ExitStack() as stack:
            if service := self.setup.service:
                process = subprocess.Popen(self._words(service.command), stdin=subprocess.DEVNULL)
                stack.callback(ended, [process])
                paths = [Path(self.filled(path)) for path in service.creates]
                wait_until(lambda: all(map(Path.exists, paths)) or process.poll() is not None, str(paths))
                assert process.poll() is None, f"{service.command} has ended"
            self._write_resource(release)
            yield self

    def files(self) -> dict[str, File]:
        """All below `<files>`, by relative path."""
        top, found = self.folder / "files", {}
        for path in sorted(top.rglob("*")):
            status = path.lstat()
            content = path.read_bytes() if path.is_file() else b""
            owner = f"{status.st_uid}:{status.st_gid}"
            found[str(path.relative_to(top))] = File(content, stat.filemode(status.st_mode), owner)
        return found

    def forget_reloads(self) -> None:
        for path in self.folder.glob("files/* was re*ed"):
            path.unlink()

    def _words(self, command: str) -> list[str]:
        return [self.filled(word) for word in shlex.split(command)]

    def _write_files(self) -> None:
        login = LOGIN.format(ca_file=self.store.ca_file) if self.setup.grants else ""
        settings = AGENT_TOML.format(url=self.store.url, login=login, name=self.name) + self.setup.agent
        programs = {"bin/systemctl": SYSTEMCTL, "bin/journalctl": "#!/bin/sh\n"}
        files = {
            "agent.toml": with_agent_limits(settings),
            "password": PASSWORD,
            **programs,
            **self.setup.files,
        }
        write_tree(self.folder, {name: self.filled(text) for name, text in files.items()})
        (self.folder / "files").mkdir(exist_ok=True)
        (self.folder / "password").chmod(0o600)
        for program in self.folder.glob("bin/*"):
            program.chmod(0o755)

    def _invite(self, release: Release) -> None:
        """An invitation creates the group's role. `join` would install units, so a new user gets it."""
        succeeded(self.ctl(release, f"invite agent host-of-<group> --group <group> {self.setup.grants}"))
        succeeded(self.ctl(release, f"user add <group>:{PASSWORD}"))
        succeeded(self.ctl(release, "user grant-role <group> group-<group>"))

    def _write_resource(self, release: Release) -> None:
        if self.setup.command:
            succeeded(self.agent(release, self.setup.command))
        else:
            write_tree(self.folder, {"conf.d/app.toml": self.filled(self.setup.resource)})
        (path,) = self.folder.glob("conf.d/*.toml")
        text = edited(path.read_text(), self.setup.settings)
        tables = {"probe", "health"} & tomllib.loads(text).keys()
        path.write_text(
            self.filled(edited(text, {f"{table}.timeout": f"{REQUEST_S:g}s" for table in tables}))
        )


def edited(text: str, settings: Mapping[str, Any]) -> str:
    """A TOML text with other settings. In a dotted name, a number chooses a `[[table]]`, or adds the next."""
    document = tomlkit.parse(text)
    for dotted, value in settings.items():
        *above, name = (int(part) if part.isdigit() else part for part in dotted.split("."))
        table = reduce(getitem, above, document)
        if value is DELETED:
            del table[name]
        elif name == len(table):
            table.append(value)
        else:
            table[name] = value
    return document.as_string()


def succeeded(done: Done) -> str:
    """The output of a command that must exit with 0."""
    assert done.status == 0, f"exit status {done.status}:\n{done.output}"
    return done.output
