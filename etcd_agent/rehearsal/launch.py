"""Starts the process of a rehearsal, outside of the agent's own sandbox, and reads its result."""

from __future__ import annotations

import base64
import json
import logging
import os
import stat
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict
from functools import lru_cache
from pathlib import Path
from typing import Any

from etcd_agent.containers import privileged
from etcd_agent.errors import SEE_THE_LOG, ReloadError, StoppedError
from etcd_agent.model.results import FileState, Staged
from etcd_agent.process import commands, procfs, workers
from etcd_agent.rehearsal.sites import Answer, Listener, Program, Request

logger = logging.getLogger(__name__)

_ASKING_S = 8.0
"""For each set of files. `--check` waits for 30 s."""
_MOST_RESULT_BYTES = 64 << 20
_MAIN = "import runpy, sys; sys.path.append(sys.argv[1]); runpy.run_module(sys.argv[2], run_name='__main__')"
_PROCESS = (
    sys.executable,
    "-I",
    "-S",
    "-B",
    "-c",
    _MAIN,
    str(Path(__file__).parents[2]),
    f"{__package__}.inside",
)
_PROPERTIES = ("MemoryMax=4G", "TasksMax=4096")
_hidden = {
    *(f"/{top}/{name}" for top in ("etc", "var/lib") for name in ("etcd-py", "etcd-py-agent")),
    *("/etc/shadow", "/etc/ssh", "/etc/credstore", "/root/.ssh", "/root/.config"),
}

Files = Mapping[str, FileState | None]
"""What differs from the files on disk, by path. None removes a file."""


class NoRehearsalError(Exception):
    """A rehearsal is not possible on this host. The message says why, and has no secrets."""


def hide(paths: Iterable[str]) -> None:
    """Register files and directories of the agent that the server must not see in any later rehearsal."""
    _hidden.update(map(os.path.abspath, paths))


def answers(
    program: Program,
    files: Files,
    listeners: Mapping[str, Listener],
    requests: Sequence[Request],
    *,
    served: Collection[int] | None,
    start_s: float,
) -> list[Answer]:
    """Start an isolated copy of the web server with ``files``, send it the requests, and return its answers.

    If time runs out, only the first requests have answers. ``served`` has the indexes of the requests that
    succeeded with the old files, and is None if these are the old files. ``start_s`` is the time allowed for
    starting. Raises NoRehearsalError.
    """
    job = {"listeners": listeners, "requests": requests, "served": list(served or ()), "asking_s": _ASKING_S}
    result = _run(program, files, job, start_s + 2 * _ASKING_S)
    if "answers" not in result:
        reason = f"the {'old' if served is None else 'new'} files do not start in it"
        logger.info("rehearsal: %s: %s", reason, commands.excerpt(_masked(result["output"], program)))
        raise NoRehearsalError(f"{reason}; {SEE_THE_LOG}")
    return [Answer(*each) for each in result["answers"]]


def check(program: Program, staged: Staged, timeout_s: float) -> commands.Result | None:
    """Run the server's configuration test, such as ``nginx -t``, on the new files in an isolated file system.

    There the files are at the paths that they will really have. Returns None if isolation is not possible.
    """
    files: dict[str, FileState | None] = dict.fromkeys(staged.removed)
    try:
        for file in (each for each in staged.files if each.changed):
            files[file.dest] = FileState(Path(file.path).read_bytes(), *_access_of(file.dest))
        result = _run(program, files, {"requests": None}, timeout_s)
    except (NoRehearsalError, OSError) as error:
        logger.debug("no check at the real paths: %s", error)
        return None
    return commands.Result(result["status"], _masked(result["output"], program))


def variables_of(pid: int) -> Mapping[str, str]:
    """Return the environment variables with which a process was started; empty if they cannot be read."""
    return _variables_of(pid, procfs.start_ticks(pid))


@lru_cache(maxsize=8)
def _variables_of(pid: int, start_ticks: int) -> Mapping[str, str]:
    try:  # The agent's sandbox does not show them.
        content = privileged.output(("cat", f"{procfs.ROOT}/{pid}/environ"))
    except ReloadError:
        return {}
    pairs = (os.fsdecode(each).partition("=") for each in content.split(b"\0"))
    return {name: value for name, _, value in pairs if name}


def _access_of(path: str) -> tuple[int, int, int]:
    if not os.path.exists(path):
        return 0o644, 0, 0
    status = os.stat(path)
    return stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid


def _masked(output: str, program: Program) -> str:
    """Return the server's output with the values of its environment variables replaced by ``${NAME}``.

    Those values may be secrets. Words of up to three characters are left as they are.
    """
    words = {word: name for name, value in program.variables.items() for word in value.split()}
    for word in sorted((word for word in words if len(word) > 3), key=len, reverse=True):
        output = output.replace(word, f"${{{words[word]}}}")
    return output


def _run(program: Program, files: Files, job: Mapping[str, Any], limit_s: float) -> dict[str, Any]:
    if os.geteuid() != 0:
        raise NoRehearsalError("it needs an agent that runs as root")
    whole = {
        **job,
        "program": asdict(program),
        "files": {
            path: (base64.b64encode(state.content).decode(), state.mode, state.uid, state.gid)
            for path, state in files.items()
            if state is not None
        },
        "removed": [path for path, state in files.items() if state is None],
        "hidden": sorted(_hidden),
        "limit_s": round(limit_s) + 1,
    }
    done = privileged.run(
        _PROCESS,
        limit_s,
        properties=_PROPERTIES,
        ends_at_stop=True,
        stdin=json.dumps(whole, default=list).encode(),
        most_bytes=_MOST_RESULT_BYTES,
    )
    if done.timed_out and workers.is_stopping():
        raise StoppedError
    line = next((line for line in done.output.splitlines() if line.startswith('{"')), "")
    if not done.ok or not line:
        logger.info("rehearsal: %s", done.ending(limit_s))
        raise NoRehearsalError(f"its process has failed; {SEE_THE_LOG}")
    result: dict[str, Any] = json.loads(line)
    if "obstacle" in result:
        logger.info("rehearsal: %s", result["output"])
        raise NoRehearsalError(f"this host cannot isolate it: {result['obstacle']}")
    return result
