"""Runs the programs that cannot work in the sandbox of the agent's unit: the engine, compose and nsenter.

systemd runs each as a transient unit, so the sandbox stays as it is for templates, plugins and commands.
No descriptor passes through systemd: input and output are files, as in `systemd/sandbox.py`.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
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
_ACCEPT_STEP_S = 0.05
_MOST_BYTES = 32 * 1024
_CONNECT = """import os, socket, sys
with socket.socket(socket.AF_UNIX, int(sys.argv[1])) as agent:
    agent.connect(sys.argv[2])
    os.dup2(agent.fileno(), 0), os.dup2(agent.fileno(), 1)
os.execvp(sys.argv[3], sys.argv[3:])
"""


def run(
    words: Sequence[str],
    timeout_s: float = ASK_LIMIT_S,
    *,
    is_logged: bool = False,
    properties: Sequence[str] = _PROPERTIES,
    ends_at_stop: bool = False,
    stdin: bytes | None = None,
    most_bytes: int = _MOST_BYTES,
) -> commands.Result:
    """Run a program as ``commands.run`` does, by default with all rights of the agent's user.

    ``is_logged``: the journal keeps the engine's events. ``properties``: the settings of its unit.
    """
    execute = partial(commands.run, timeout_s=timeout_s, ends_at_stop=ends_at_stop, most_bytes=most_bytes)
    if not _needs_unit():
        return execute(tuple(words), stdin=stdin)
    try:
        with _stream_files(stdin or b"") as folder:
            streams = (*unit_files.redirections(folder), "StandardError=inherit")
            result = execute(_in_unit(words, timeout_s, (*properties, *streams), is_logged=is_logged))
            with Path(folder, "output").open("rb") as file:
                return replace(result, output=commands.read_output(file, most_bytes // 2) + result.output)
    except ReloadError as error:
        return commands.Result(127, f"cannot be started: {error}")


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
    try:
        with _temporary_folder() as folder:
            yield folder
    except OSError as error:
        raise ReloadError(f"the files for the container's engine cannot be prepared: {error}") from error


def output(words: Sequence[str]) -> bytes:
    """Return a program's whole output, without its warnings. Raises ReloadError."""
    done = _captured_in_unit(words) if _needs_unit() else _captured(words, words)
    if done.returncode:
        result = commands.Result(done.returncode, done.stderr.decode(errors="replace"))
        raise ReloadError(result.reason(tuple(words), ASK_LIMIT_S))
    return done.stdout


def _captured(command: Sequence[str], words: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
    """Run ``command``, and capture its standard output and standard error separately. Raises ReloadError.

    ``words`` is the program that ``command`` wraps, and is named in the error.
    """
    try:
        with workers.idle():
            return subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASK_LIMIT_S, check=False
            )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ReloadError(f"{commands.shown(tuple(words))}: no answer: {type(error).__name__}") from error


def _captured_in_unit(words: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
    with _stream_files(b"") as folder:
        streams = (*unit_files.redirections(folder), f"StandardError=file:{folder}/errors")
        done = _captured(_in_unit(words, ASK_LIMIT_S, (*_PROPERTIES, *streams)), words)
        done.stdout = Path(folder, "output").read_bytes()
        done.stderr = Path(folder, "errors").read_bytes() + done.stderr
        return done


def start_connected(
    words: Sequence[str], limit_s: float | None, kind: socket.SocketKind = socket.SOCK_STREAM
) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Start a program with a socket as its standard input and output. Returns the process and the socket's
    other end.

    The caller must wait for the process. The program connects to the socket itself, by a path below /run.
    Raises OSError.
    """
    with _temporary_folder() as folder, socket.socket(socket.AF_UNIX, kind) as listener:
        listener.bind(path := f"{folder}/socket")
        listener.listen()
        listener.settimeout(_ACCEPT_STEP_S)
        command: Sequence[str] = (
            sys.executable,
            "-I",
            "-S",
            "-B",
            "-c",
            _CONNECT,
            str(kind.value),
            path,
            *words,
        )
        if _needs_unit():
            command = _in_unit(command, limit_s, (*_PROPERTIES, "StandardOutput=null", "StandardError=null"))
        quiet = subprocess.DEVNULL
        process = subprocess.Popen(command, stdin=quiet, stdout=quiet, stderr=quiet)
        for _ in range(round(ASK_LIMIT_S / _ACCEPT_STEP_S)):
            has_ended = process.poll() is not None
            with contextlib.suppress(TimeoutError):
                return process, listener.accept()[0]
            if has_ended:
                break
        process.kill()
        process.wait()
        raise ConnectionError(f"{words[0]} cannot be started")


def _needs_unit() -> bool:
    """Whether privileged programs must run as transient systemd units, because the agent is root but
    sandboxed.
    """
    own = procfs.credentials(os.getpid())
    is_confined_root = own is not None and not own.uid and not own.has("CAP_SYS_ADMIN")
    return is_confined_root and os.path.isdir(unit_files.RUNTIME_UNITS)


def _in_unit(
    words: Sequence[str], limit_s: float | None, properties: Sequence[str], *, is_logged: bool = False
) -> tuple[str, ...]:
    """Return the command line that runs a program as a transient unit, and exits with its status."""
    limits = [f"RuntimeMaxSec={limit_s + 1:.0f}"] if limit_s else []
    limits += [] if is_logged else ["LogLevelMax=warning"]  # Questions are frequent.
    return (
        *("systemd-run", "--quiet", "--wait", "--collect", "--description=etcd-py-agent"),
        *(f"--property={each}" for each in (*properties, *limits)),
        *(f"--setenv={name}={os.environ[name]}" for name in _PASSED if name in os.environ),
        "--",
        shutil.which(words[0]) or words[0],
        *(word.replace("$", "$$") for word in words[1:]),
    )


@contextlib.contextmanager
def _stream_files(given: bytes) -> Iterator[str]:
    """Yield a temporary directory with the files "input", "output" and "errors" for a transient unit's
    streams.

    "input" contains ``given``, and the others are empty. Raises ReloadError.
    """
    with private_folder() as folder:
        for name, content in (("input", given), ("output", b""), ("errors", b"")):
            Path(folder, name).write_bytes(content)
        yield folder


def _temporary_folder() -> tempfile.TemporaryDirectory[str]:
    parent = "/run" if os.access("/run", os.W_OK) else None  # Units do not see the /tmp of the agent's unit.
    return tempfile.TemporaryDirectory(prefix="etcd-py-agent-check-", dir=parent)
