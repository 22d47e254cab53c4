"""Keys as environment variables, for ``etcd-py-agent exec``. Pure.

The right to write a key must not include the right to run code on the host. So keys do not set the variables
with which loaders, shells and interpreters find code, unless the administrator allows them by name.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from etcd_agent.errors import GuardError
from etcd_agent.model.results import Entry
from etcd_common import literals

# Case is ignored, because some programs ignore it: npm reads npm_config_script_shell.
_LOADS_CODE = re.compile(
    # Loaders and libraries, and the folders in which programs look for code and settings.
    r"(LD|GLIBC|MALLOC|OPENSSL|XDG)_.*|(CLASS|GCONV_|LOC|NLS)?PATH|HOME|TMPDIR|SSLKEYLOGFILE"
    # Shells.
    r"|BASH_.*|(BASH|SHELL)OPTS|ENV|IFS|PS[0-4]|PROMPT_COMMAND|SHELL|ZDOTDIR|(CD|F)PATH"
    # Interpreters, and the programs that start them.
    r"|(PYTHON|PERL|RUBY).*|(LUA|DOTNET|CORECLR|COMPLUS|BUNDLE|NPM_CONFIG|YARN|PIP|UV|ERL|UWSGI)_.*"
    r"|.*JAVA.*_OPT(ION)?S|(JVM|MAVEN|GRADLE|CATALINA)_OPTS|JAVA_HOME|NODE_(OPTIONS|PATH)|GEM_(HOME|PATH)"
    r"|PHPRC|PHP_INI_SCAN_DIR|GUNICORN_CMD_ARGS"
    # Commands that other programs run, and files that name such commands.
    r"|GIT_.*|.*(PAGER|ASKPASS)|EDITOR|VISUAL|BROWSER|LESS(OPEN|CLOSE)|TAR_OPTIONS|RSYNC_RSH"
    r"|KUBECONFIG|AWS_CONFIG_FILE",
    re.IGNORECASE,
)
_LONGEST_NAME = 1024  # the time of the match above grows with its square
# Linux refuses a variable of 128 KiB. Its limit for all of them is 2 MiB with the usual stack.
_MOST_BYTES = 128 * 1024 - 1
_MOST_TOTAL_BYTES = 1024 * 1024


class Variables(NamedTuple):
    """The environment that keys give to a child. ``left_out``: the keys whose variables could load code."""

    values: dict[bytes, bytes]
    left_out: tuple[str, ...]


def variables(
    entries: Mapping[str, Entry],
    prefixes: Sequence[str],
    *,
    upcase: bool = True,
    allowed: Collection[str] = (),
) -> Variables:
    """A variable for each key below a prefix: ``/app/db/host`` is ``DB_HOST``. A later prefix has priority.

    Raises GuardError for keys that an environment cannot hold. The message has no value.
    """
    values: dict[bytes, bytes] = {}
    left_out: list[str] = []
    for prefix in prefixes:
        keys: dict[str, str] = {}
        for key, entry in sorted(entries.items()):
            if not key.startswith(f"{prefix}/") or key == f"{prefix}/":
                continue
            name = re.sub(r"[^A-Za-z0-9_]", "_", key.removeprefix(f"{prefix}/"))
            name = name.upper() if upcase else name
            if len(name) > _LONGEST_NAME:
                raise GuardError(
                    f"key {key[:80]!r}...: expected a name of at most {_LONGEST_NAME} characters"
                )
            if keys.setdefault(name, key) != key:
                raise GuardError(f"the keys {keys[name]!r} and {key!r} are both the variable {name}")
            if _LOADS_CODE.fullmatch(name) and name not in allowed:
                left_out.append(key)
            elif b"\0" in entry.value or len(name) + 1 + len(entry.value) > _MOST_BYTES:
                raise GuardError(f"key {key!r}: expected a value without NUL, and shorter than 128 KiB")
            else:
                values[name.encode()] = os.fsencode(literals.restored(os.fsdecode(entry.value)))
    # The kernel also counts "=", a NUL and a pointer for each variable.
    if sum(len(name) + len(value) + 10 for name, value in values.items()) > _MOST_TOTAL_BYTES:
        raise GuardError("the keys are too large for an environment: expected at most 1 MiB")
    return Variables(values, tuple(left_out))
