"""The inputs, followed files and rules of rsyslog, read from keys and checked. Pure."""

from __future__ import annotations

from typing import Any

from etcd_agent import View, syntax

from ..common.key_reader import NAME, boolean, choice, host_port, integer, matching, several
from ..common.records import Fields, Record, Records, path_below, pattern

_FACILITIES = (
    "auth", "authpriv", "cron", "daemon", "ftp", "kern", "lpr", "mail", "news", "syslog", "user", "uucp",
    *(f"local{number}" for number in range(8)),
)  # fmt: skip
_SEVERITIES = ("debug", "info", "notice", "warning", "err", "crit", "alert", "emerg")
_FACILITY = rf"(?:\*|{'|'.join(_FACILITIES)})"
_SELECTOR = rf"{_FACILITY}(?:,{_FACILITY})*\.(?:\*|none|!?=?(?:{'|'.join(_SEVERITIES)}))"
# The parts of a file's name that come from each message. A sender cannot add a folder with them.
_PARTS = {"{host}": "%hostname:::secpath-replace%", "{program}": "%programname:::secpath-replace%"}
_FORMATS = {
    "rfc3339": ("RSYSLOG_FileFormat", "RSYSLOG_ForwardFormat"),
    "traditional": ("RSYSLOG_TraditionalFileFormat", "RSYSLOG_TraditionalForwardFormat"),
    "rfc5424": ("RSYSLOG_SyslogProtocol23Format",) * 2,
    "json": ("etcd_py_json",) * 2,
}
_NAME = matching(NAME, "a name of letters, digits, '_', '.' and '-'")
_PROTOCOL = choice(("udp", "tcp"))


def _text(value: Any) -> syntax.Quoted:
    return syntax.Quoted(pattern(r"[^\x00-\x1f\x7f]+", "one line of text")(value))


def _address(value: Any) -> str:
    return str(syntax.ip_address(str(value)))


_INPUT: Fields = {"protocol": _PROTOCOL, "port": integer(1, 65_535), "address": _address}
_FILE: Fields = {"tag": _NAME, "facility": choice(_FACILITIES), "severity": choice(_SEVERITIES)}
_RULE: Fields = {
    "selector": pattern(rf"{_SELECTOR}(?:;{_SELECTOR})*", "a selector such as *.info;mail.none"),
    "input": _NAME, "program": several(_NAME), "from": several(_address), "contains": _text, "matches": _text,
    "forward": host_port, "protocol": _PROTOCOL, "queue_megabytes": integer(1, 1_000_000),
    "format": choice(tuple(_FORMATS)), "stop": boolean,
}  # fmt: skip


def build(view: View, folder: str) -> Record:
    """``inputs``, ``files`` and ``rules``, each by name. RenderError names the first wrong key."""
    reader = Records(view)
    inputs = reader.all("/inputs", _INPUT, ("protocol", "port"))
    files = reader.all("/files", {"path": path_below(folder, "[*?]"), **_FILE}, ("path",))
    rules = reader.all("/rules", {**_RULE, "file": path_below(folder, "|".join(_PARTS))})
    for name, rule in rules.items():
        if "input" in rule and rule["input"] not in inputs:
            reader.fail(f"/rules/{name}", f"input: there is no key /inputs/{rule['input']}")
        rule["file_format"], rule["forward_format"] = _FORMATS[rule.get("format", "rfc3339")]
        if "forward" in rule:
            host, _, rule["port"] = rule["forward"].rpartition(":")
            rule["forward"] = host.strip("[]")
        if "{" in rule.get("file", ""):
            rule["dynamic_file"] = rule["file"]
            for part, replacement in _PARTS.items():
                rule["dynamic_file"] = rule["dynamic_file"].replace(part, replacement)
    return {"inputs": inputs, "files": files, "rules": rules}
