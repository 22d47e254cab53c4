"""Runs ``nginx -T`` on a copy of the configuration, with the master's program, arguments and user."""

from __future__ import annotations

import os
import re
import tempfile
from pathlib import Path

from etcd_agent import CheckError, Staged, commands, labelling_new_files, procfs, rehearsing

from ..common import web_service
from . import access, sites, tree
from .configuration import Configuration
from .invocation import Invocation, has_error_log_option

REASON = re.compile(r"\[(?:emerg|crit|error)\] (?:\d+#\d+: )?(.*)")
# The agent keeps only a part of a long output.
_OUTPUT_TO = ("/bin/sh", "-c", 'exec "$@" >"$0"')


def check(
    conf: str, invocation: Invocation, staged: Staged, timeout_s: float, *, may_be_unread: bool = False
) -> None:
    """Raise CheckError if nginx would refuse the staged files, or would not read one of them."""
    user = _other_user(invocation)
    parent = None if user else os.path.dirname(staged.directory)  # only the agent can enter its state folder
    try:
        with tempfile.TemporaryDirectory(prefix="nginx-check-", dir=parent) as directory:
            copy = tree.copy_tree(conf, staged, directory, invocation, copies_all=user is not None)
            if user:
                _hand_over(directory, user)
            dump = _run(copy, invocation, user, timeout_s)
    except OSError as error:
        raise CheckError(f"the configuration cannot be copied for nginx -t: {error}") from error
    if not may_be_unread and (unread := copy.unread(dump)):
        why = f"nothing includes it, and no directive names it, starting from {conf}"
        raise CheckError(f"nginx would not read {unread[0]}: {why}; include it, or enable its site again")


def check_whole_files(conf: str, invocation: Invocation, staged: Staged, timeout_s: float) -> None:
    """Run nginx's configuration test on the new files, ``staged``. Raises CheckError if they fail it.

    It first tests a copy, as ``check`` does. That needs no privileges, but the copy lacks any file that only
    a module's own files refer to. So after a failure, the files are tested again at their real paths in an
    isolated file system. If such isolation is possible, this second test decides.
    """
    try:
        check(conf, invocation, staged, timeout_s, may_be_unread=True)
    except CheckError as error:
        contents = {file.dest: Path(file.path).read_bytes() for file in staged.files if file.changed}
        program = sites.program(Configuration.shared(conf, contents, staged.removed), invocation)
        result = rehearsing.check(program, staged, timeout_s)
        if result is None:
            raise
        if not result.ok:
            reason = web_service.complaint(REASON, result, tuple(program.check_command), timeout_s)
            raise CheckError(f"nginx -t: {reason}") from error


def _run(copy: tree.Tree, invocation: Invocation, user: procfs.ProcessUser | None, timeout_s: float) -> str:
    """Return the output of ``nginx -T``. Raises CheckError."""
    command = [invocation.binary, "-c", copy.main, "-T", "-q"]
    if invocation.prefix:
        command += ("-p", invocation.prefix)
    if copy.scratch.directives:
        command += ("-g", copy.scratch.directives)
    if has_error_log_option(invocation.binary):
        command += ("-e", "stderr")
    dump = Path(copy.main).with_name("etcd-py-agent.dump")
    try:
        dump.touch(0o600, exist_ok=False)
        # Without -e, nginx creates the error log of its build.
        with labelling_new_files(lambda: access.of_service(copy.configuration, invocation)):
            result = commands.run((*_OUTPUT_TO, str(dump), *_switch_to(user), *command), timeout_s=timeout_s)
    except OSError as error:
        raise CheckError(f"nginx -t cannot be run: {error}") from error
    if not result.ok:
        reason = web_service.complaint(REASON, result, tuple(command), timeout_s)
        raise CheckError(f"nginx -t: {copy.translate(reason)}")
    return os.fsdecode(dump.read_bytes())


def _other_user(invocation: Invocation) -> procfs.ProcessUser | None:
    """Return the master's user, unless that is the agent's, or the agent may not switch users."""
    user, own = invocation.user, procfs.credentials(os.getpid())
    if user is None or own is None or user.uid == own.uid:
        return None
    return user if own.has("CAP_SETUID") and own.has("CAP_SETGID") else None


def _hand_over(directory: str, user: procfs.ProcessUser) -> None:
    """Let only this user read the copy. Its top stays the agent's, so the user cannot replace entries."""
    for folder, folders, files in os.walk(directory):
        for path in (Path(folder, name) for name in (*folders, *files)):
            if not path.is_symlink():
                path.chmod(0o700)
                os.chown(path, user.uid, user.gid)
    os.chmod(directory, 0o711)


def _switch_to(user: procfs.ProcessUser | None) -> list[str]:
    """Return the words that run a command as this user."""
    if user is None:
        return []
    groups = ",".join(map(str, (user.gid, *user.groups)))
    words = ["setpriv", f"--reuid={user.uid}", f"--regid={user.gid}", f"--groups={groups}"]
    if user.has("CAP_NET_BIND_SERVICE"):  # the test binds nginx's ports
        words += ("--inh-caps=+net_bind_service", "--ambient-caps=+net_bind_service")
    return words
