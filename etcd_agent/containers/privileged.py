"""Runs the programs that cannot work in the sandbox of the agent's unit: the engine, compose and nsenter.

systemd runs each as a transient unit, so the sandbox stays as it is for templates, plugins and commands.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from etcd_agent.errors import ReloadError
from etcd_agent.process import commands, procfs, workers
from etcd_common import unit_files

ASK_LIMIT_S = 30.0
_PASSED = ("PATH", "DOCKER_HOST", "DOCKER_CONFIG", "CONTAINER_HOST", "CONTAINERS_CONF")
_PROPERTIES = (
    "User=root",  # for HOME, where compose finds its plugins and logins
    # A container that podman has started must outlive the call.
    "KillMode=process",
    "UnsetEnvironment=INVOCATION_ID",
)


def command(
    words: Sequence[str],
    limit_s: float | None,
    *,
    is_logged: bool = False,
    properties: Sequence[str] = _PROPERTIES,
) -> tuple[str, ...]:
    """Return the command line that runs ``words``, by default with all rights of the agent's user."""
    own = procfs.credentials(os.getpid())
    if own is None or own.uid or own.has("CAP_SYS_ADMIN") or not os.path.isdir(unit_files.RUNTIME_UNITS):
        return tuple(words)
    limits = [f"RuntimeMaxSec={limit_s + 1:.0f}"] if limit_s else []
    limits += [] if is_logged else ["LogLevelMax=warning"]  # Questions are frequent.
    return (
        *("systemd-run", "--quiet", "--pipe", "--wait", "--collect", "--description=etcd-py-agent"),
        *(f"--property={each}" for each in (*properties, *limits)),
        *(f"--setenv={name}={os.environ[name]}" for name in _PASSED if name in os.environ),
        "--",
        shutil.which(words[0]) or words[0],
        *(word.replace("$", "$$") for word in words[1:]),
    )


def run(words: Sequence[str], timeout_s: float = ASK_LIMIT_S, *, is_logged: bool = False) -> commands.Result:
    """Run a program as ``commands.run`` does. ``is_logged``: the journal keeps the engine's events."""
    return commands.run(command(words, timeout_s, is_logged=is_logged), timeout_s=timeout_s)


def run_hidden(words: Sequence[str], variables: Mapping[str, str], timeout_s: float) -> commands.Result:
    """Run a program so that systemd sees neither its words nor its variables. Raises ReloadError."""
    exports = (
        f"export {name}={shlex.quote(value)}\n" for name, value in variables.items() if name.isidentifier()
    )
    with private_folder() as folder:
        script = Path(folder, "script")
        script.write_bytes(os.fsencode(f"{''.join(exports)}exec {shlex.join(words)}\n"))
        return run(("sh", str(script)), timeout_s, is_logged=True)


@contextlib.contextmanager
def private_folder() -> Iterator[str]:
    """Yield a temporary folder that only the agent's user and these programs can read. Raises ReloadError."""
    parent = "/run" if os.access("/run", os.W_OK) else None  # They do not see the /tmp of the agent's unit.
    try:
        with tempfile.TemporaryDirectory(prefix="etcd-py-agent-check-", dir=parent) as folder:
            yield folder
    except OSError as error:
        raise ReloadError(f"the files for the container's engine cannot be prepared: {error}") from error


def output(words: Sequence[str]) -> bytes:
    """Return a program's whole output, without its warnings. Raises ReloadError."""
    try:
        with workers.idle():
            done = subprocess.run(
                command(words, ASK_LIMIT_S),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=ASK_LIMIT_S,
                check=False,
            )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ReloadError(f"{commands.shown(tuple(words))}: no answer: {type(error).__name__}") from error
    if done.returncode:
        result = commands.Result(done.returncode, done.stderr.decode(errors="replace"))
        raise ReloadError(result.reason(tuple(words), ASK_LIMIT_S))
    return done.stdout
