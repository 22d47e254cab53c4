"""The entries of logrotate below ``/logs``, read from keys and checked. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_agent import View

from ..common.extra_lines import Lines
from ..common.key_reader import boolean, choice, integer, several
from ..common.records import Fields, Record, Records, path_below, pattern, script

_ACCOUNT = "[A-Za-z_][A-Za-z0-9_-]*"
_SIZE = pattern("[0-9]+[kMG]", "a size such as 100M")
# Directives without arguments, and the directive for false.
_SWITCHES = {
    "missingok": "nomissingok", "notifempty": "ifempty", "compress": "nocompress",
    "delaycompress": "nodelaycompress", "copytruncate": "nocopytruncate", "dateext": "nodateext",
    "sharedscripts": "nosharedscripts",
}  # fmt: skip
_ARGUMENTS: Fields = {
    "rotate": integer(0, 10_000), "maxage": integer(1, 100_000),
    "size": _SIZE, "minsize": _SIZE, "maxsize": _SIZE,
    "dateformat": pattern("(?:[_.-]|%[YmdHMSVs])+", "a format such as -%Y%m%d"),
    "create": pattern(f"0?[0246]{{3}}(?: {_ACCOUNT}){{0,2}}", "a value such as '0640 root adm'"),
    "su": pattern(f"{_ACCOUNT} {_ACCOUNT}", "a user and a group"),
}  # fmt: skip
_SCRIPTS = ("firstaction", "prerotate", "postrotate", "lastaction")


def logs(view: View, folder: str, scripts: Mapping[str, Lines]) -> dict[str, Record]:
    """The logs to rotate, by name: ``paths``, ``directives`` as lists of words, and ``scripts``.

    RenderError for a wrong key.
    """
    fields: Fields = {
        "paths": several(path_below(folder, "[*?]")),
        "frequency": choice(("hourly", "daily", "weekly", "monthly", "yearly")),
        "olddir": path_below(folder),
        **_ARGUMENTS,
        **dict.fromkeys(_SWITCHES, boolean),
        **dict.fromkeys(_SCRIPTS, script(scripts)),
    }
    records = Records(view).all("/logs", fields, required=("paths",))
    return {name: _entry({"missingok": True, **record}) for name, record in records.items()}


def _entry(log: Record) -> Record:
    directives = [[log["frequency"]]] if "frequency" in log else []
    directives += [[name, *str(log[name]).split()] for name in (*_ARGUMENTS, "olddir") if name in log]
    directives += [[name if log[name] else opposite] for name, opposite in _SWITCHES.items() if name in log]
    scripts = {name: log[name] for name in _SCRIPTS if name in log}
    return {"paths": log["paths"], "directives": directives, "scripts": scripts}
