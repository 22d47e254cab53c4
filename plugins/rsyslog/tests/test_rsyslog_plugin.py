"""Keys to rsyslog's rules; the real rsyslogd checks them and routes messages."""

from __future__ import annotations

import json
import re
import socket
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import CheckError, ReloadError, RenderError
from etcd_agent.model.settings import Resource, Template
from tests.plugin_support import SECTIONS, Readme
from tests.servers import free_ports
from tests.service_support import install, needs, reloads, running
from tests.waiting import WAIT_S, wait_until

RSYSLOGD = "/usr/sbin/rsyslogd"
pytestmark = needs(RSYSLOGD)
HOSTILE = """it's "$x" \\ ") then { stop } # ü \\"""
MESSAGES = (
    "<38>Jan  1 00:00:00 web1 sshd[1]: login", "<19>Jan  1 00:00:00 web1 postfix: bounce",
    "<134>Jan  1 00:00:00 lb haproxy: GET /health 200", "<134>Jan  1 00:00:00 lb haproxy: GET /shop 503",
    "<4>Jan  1 00:00:00 fw kernel: [UFW BLOCK] in", "<15>1 - .. .. - - - debug",
    f"<14>Jan  1 00:00:00 a b: {HOSTILE}",
)  # fmt: skip

# The rules, and a pattern of the whole content of each file.
KINDS: dict[str, tuple[dict[str, Any], dict[str, str]]] = {
    "a distribution's files": (
        {
            "1": {"selector": "auth,authpriv.*", "file": "auth.log", "format": "traditional"},
            "2": {"selector": "*.err;auth.none", "file": "errors.log"},
        },
        {
            "auth.log": r"Jan  1 00:00:00 web1 sshd\[1\]: login\n",
            "errors.log": r"\d{4}-\S+ web1 postfix: bounce\n",
        },
    ),
    "a program's own file": (
        {
            "1": {"program": "haproxy sshd", "file": "own.log", "stop": True},
            "2": {"selector": "local0.*", "file": "rest.log"},
        },
        {"own.log": ".*login\n.*200\n.*503\n"},
    ),
    "firewall": ({"1": {"contains": "[UFW ", "file": "ufw.log"}}, {"ufw.log": ".*BLOCK. in\n"}),
    "no health checks": (
        {"1": {"contains": "/health", "stop": True}, "2": {"program": "haproxy", "file": "lb.log"}},
        {"lb.log": ".*503\n"},
    ),
    "alerts by pattern": (
        {
            "1": {"matches": r"GET \/[a-z]+ 5[0-9]{2}$", "file": "a.log"},
            "2": {"contains": HOSTILE, "file": "b.log"},
        },
        {"a.log": ".*503\n", "b.log": f".* {re.escape(HOSTILE)}\n"},
    ),
    "central server": (
        {
            "1": {
                "input": "tcp",
                "from": "127.0.0.1 ::1",
                "selector": "mail.*;user.=debug",
                "file": "{host}/{program}.log",
            },
            "2": {"from": "10.0.0.1", "file": "other.log"},
        },
        {"web1/postfix.log": ".*bounce\n", "_./_..log": ".*debug\n"},
    ),
    "JSON for a collector": (
        {"1": {"program": "postfix", "file": "a.json", "format": "json"}},
        {
            "a.json": '{"time":"[^"]+", "host":"web1", "facility":"mail", "severity":"err", '
            '"program":"postfix", "message":" bounce"}\n'
        },
    ),
    "forwarding with a queue on disk": (
        {
            "1": {"input": "second", "file": "got.log", "stop": True},
            "2": {"selector": "auth.*", "forward": "SECOND", "queue_megabytes": 10, "format": "rfc5424"},
        },
        {"got.log": r".* web1 sshd\[1\] +login\n"},
    ),
    "forwarding by UDP": (
        {
            "1": {"input": "udp", "file": "got.log", "stop": True},
            "2": {"selector": "mail.*", "forward": "SECOND", "protocol": "udp"},
        },
        {"got.log": ".* web1 postfix: bounce\n"},
    ),
    "an application's text file": (
        {"1": {"program": "shop", "selector": "local3.=err", "file": "got.log"}},
        {"got.log": ".* shop: from a file\n"},
    ),
}


def write(folder: Path, keys: dict[str, Any], **settings: Any) -> Resource:
    templates = [Template("rsyslog:rsyslog.conf.j2", f"{folder}/conf")]
    return install("rsyslog", templates, keys, {"folder": f"{folder}/logs", **settings})


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize("kind", KINDS)
def test_rsyslogd_routes(kind: str, tmp_path: Path) -> None:
    rules, expected = KINDS[kind]
    first, second = free_ports(2)
    keys: dict[str, Any] = {
        f"/inputs/{name}": {"protocol": protocol, "address": "127.0.0.1", "port": port}
        for name, protocol, port in (("tcp", "tcp", first), ("second", "tcp", second), ("udp", "udp", second))
    }
    keys["/files/shop"] = {"path": "in/*.txt", "facility": "local3", "severity": "err"}
    for name, rule in rules.items():
        keys[f"/rules/{name}"] = json.dumps(rule).replace("SECOND", f"127.0.0.1:{second}")
    logs = tmp_path / "logs"
    (logs / "in").mkdir(parents=True)
    (logs / "in/a.txt").write_text("from a file\n" if "text file" in kind else "")
    write(tmp_path, keys)
    # Without its own messages, which have the facility syslog, each run has the same result.
    (tmp_path / "main").write_text(
        f"$WorkDirectory {tmp_path}\nsyslog.* stop\n$IncludeConfig {tmp_path}/conf\n"
    )

    def files() -> dict[str, str]:
        return {str(path.relative_to(logs)): path.read_text() for path in logs.rglob("*.[lj]*")}

    def are_complete() -> bool:
        found = files()
        return found.keys() == expected.keys() and all(
            re.fullmatch(expected[name], found[name]) for name in found
        )

    with running(RSYSLOGD, "-n", "-iNONE", "-f", tmp_path / "main"):
        wait_until(lambda: listens(first) and listens(second), "rsyslogd listens")
        with socket.create_connection(("127.0.0.1", first), timeout=WAIT_S) as connection:
            connection.sendall("".join(f"{message}\n" for message in MESSAGES).encode())
        wait_until(are_complete, lambda: str(files()))
    assert are_complete(), files()


def test_the_check_the_restart_and_extra_lines(tmp_path: Path) -> None:
    keys = {
        "/inputs/a": {"protocol": "tcp", "port": 514},
        "/files/a/path": "a",
        "/rules/b/program": "b",
        "/rules/a": {"file": "a", "forward": "[::1]:514"},
    }
    extra = {
        "/": 'global(maxMessageSize="64k")',
        "/inputs/*": 'RateLimit.Interval="5"',
        "/files/*": 'addMetadata="on"',
        "/rules/b": 'set $.a = "b";',
        "/rules/*/file": 'fileCreateMode="0600"',
        "/rules/*/forward": 'KeepAlive="on"',
    }
    resource = write(tmp_path, keys, extra=extra)
    assert all((tmp_path / "conf").read_text().count(line) == 1 for line in extra.values())
    assert reloads("rsyslog", write(tmp_path, {}, unit=""), tmp_path) == []
    with pytest.raises(ReloadError, match="no bus"):
        reloads("rsyslog", resource, tmp_path, "echo no bus; exit 1")
    with pytest.raises(CheckError, match=f"{tmp_path}/conf, .* parameter 'mode' not known"):
        write(tmp_path, keys, extra={"/rules/a/file": 'mode="1"'})


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("file", "../etc/cron.d/a", "expected a relative path"),
        ("file", "|/bin/sh", "expected a relative path"),
        ("file", "%msg%", "expected a relative path"),
        ("selector", "mail.loud", "expected a selector"),
        ("input", "none", "there is no key /inputs/none"),
        ("contains", "a\nb", "expected one line"),
        ("forward", "logs.example", "expected host:port"),
    ],
)
def test_wrong_keys(field: str, value: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(RenderError, match=f"key /rules/a.*{message}"):
        write(tmp_path, {f"/rules/a/{field}": value})


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = Readme("rsyslog")
    assert readme.sections == SECTIONS
    text = readme.render(tmp_path, monkeypatch)["/etc/rsyslog.d/30-etcd-py-agent.conf"]
    assert '"/var/log/remote/%hostname:::secpath-replace%.log"' in text and 'KeepAlive="on")' in text
