"""The variables of the running HAProxy, and what they make of its files: `.if` blocks and expansions."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cached_property, lru_cache

from etcd_agent import commands, rehearsing

_ASK_LIMIT_S = 30.0
_DIRECTIVE = re.compile(r"[ \t]*\.(if|elif|else|endif)\b[ \t]*([^#\n]*)")
_SETTING = re.compile(r"""^[ \t]*(pre)?setenv[ \t]+(\w+)[ \t]+["']?([^"'\s]*)""", re.MULTILINE)
_QUOTED = re.compile(r'"[^"\n]*\$[^"\n]*"')
_VARIABLE = re.compile(r"\$(?:\{(\w+)(?:-([^}]*))?\}|(\w+))")


class Environment:
    """Evaluates HAProxy's configuration text with the environment variables of the running HAProxy.

    ``master`` returns the pid of that process, or None. It is only called if a file needs the variables.
    """

    def __init__(self, binary: str, master: Callable[[], int | None]) -> None:
        self.binary = binary
        self._master = master

    @cached_property
    def _variables(self) -> dict[str, str]:
        pid = self._master()
        found = rehearsing.variables_of(pid) if pid else {}
        return {name: value for name, value in found.items() if not name.startswith("HAPROXY_MWORKER")}

    def named_in(self, text: str) -> dict[str, str]:
        """Return the environment variables of the running HAProxy that the configuration text refers to.

        The others are left out, because they may be secrets.
        """
        names = re.findall(r"(?:\$\{?|\b(?:defined|env)\()(\w+)", text)
        return {name: self._variables[name] for name in names if name in self._variables}

    def active(self, text: str) -> str:
        """Return the configuration text with the `.if` lines and the inactive branches blanked out.

        The HAProxy binary evaluates each condition.
        """
        if ".if" not in text:
            return text
        kept, blocks = [], list[tuple[bool, bool]]()  # whether each open block is on, and has been on
        for line in text.split("\n"):
            found = _DIRECTIVE.match(line)
            if found is None:
                kept.append(line if all(is_on for is_on, _ in blocks) else "")
                continue
            was_on = found[1] != "if" and bool(blocks) and blocks.pop()[1]
            if found[1] != "endif":
                holds = not was_on and (found[1] == "else" or self._holds(found[2], text))
                blocks.append((holds is not False, was_on or holds is True))
            kept.append("")
        return "\n".join(kept)

    def expanded(self, text: str) -> str:
        """Return the configuration text with environment variables replaced by their values within double
        quotes.
        """
        values = self._values(text)

        def value_of(found: re.Match[str]) -> str:
            return values.get(found[1] or found[3], found[2] or "")

        return _QUOTED.sub(lambda quoted: _VARIABLE.sub(value_of, quoted[0]), text)

    def _values(self, text: str) -> dict[str, str]:
        values = self.named_in(text)
        for is_preset, name, value in _SETTING.findall(text):
            values[name] = values.get(name, value) if is_preset else value
        return values

    def _holds(self, condition: str, text: str) -> bool | None:
        """Ask the HAProxy binary whether the condition of an `.if` is true.

        Returns None if it cannot tell, as before version 2.5. All branches are then kept.
        """
        return _evaluated(self.binary, condition, tuple(self._values(text).items()))


@lru_cache(maxsize=256)
def _evaluated(binary: str, condition: str, variables: tuple[tuple[str, str], ...]) -> bool | None:
    result = commands.run((binary, "-cc", condition), timeout_s=_ASK_LIMIT_S, env=dict(variables))
    return None if result.output.strip() else {0: True, 1: False}.get(result.status)
