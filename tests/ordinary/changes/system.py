"""Changes for the plugins systemd, logrotate, rsyslog, prometheus and exec. No daemon runs."""

from tests.ordinary.model import Change, Setup
from tests.ordinary.setups import ENVIRONMENT, PROMETHEUS, initialised

# systemd-analyze would look for the unit on the machine.
DROP_IN = initialised(
    "systemd", "app.service.d/50-etcd.conf", "/units/app", {"/Service/TimeoutStopSec": "20s"},
    settings={"plugins.systemd.settle": "0s", "plugins.systemd.verify": False},
)  # fmt: skip
LOGROTATE = initialised(
    "logrotate", "logrotate.conf", "/logrotate",
    {"/logs/app/paths": "app/app.log", "/logs/app/frequency": "daily", "/logs/app/rotate": "14"},
    settings={"plugins.logrotate.folder": "<host>/log", "plugins.logrotate.conf": "<host>/main.conf"},
    files={"main.conf": "weekly\n"},
)  # fmt: skip
RSYSLOG = initialised(
    "rsyslog", "30-etcd.conf", "/rsyslog", {"/rules/10-app/program": "app", "/rules/10-app/file": "app.log"},
    settings={"plugins.rsyslog.folder": "<host>/log", "plugins.rsyslog.conf": "<host>/main.conf"},
    files={"main.conf": "$FileCreateMode 0640\n"},
)  # fmt: skip
EXEC = Setup(
    "",
    {"/motd": "Welcome"},
    resource="""
[resource]
keys = ["/motd"]
[[template]]
contents = "{{ getv('/motd') }}\\n"
dest     = "<files>/motd"
[plugins.exec]
command = ["<host>/bin/hook"]
hooks   = ["validate", "health"]
[health]
retries = 0
""",
    files={"bin/hook": """#!/bin/sh
if grep -q '"hook": "health"' && grep -q broken <files>/motd; then echo '{"problem": "it is broken"}'; fi
"""},
)  # fmt: skip

# fmt: off
CHANGES = (
    Change(DROP_IN, "limit the memory of a unit", {"/Service/MemoryMax": "1G"}),
    Change(DROP_IN, "replace the command of a unit",
           {"/Service/ExecStart": ["", "/usr/bin/app --port 8080"]}),
    Change(DROP_IN, "order a unit after another", {"/Unit/After": "network-online.target"}),
    Change(ENVIRONMENT, "change a variable", {"/Environment/LOG_LEVEL": "debug"}),
    Change(ENVIRONMENT, "add a variable with quotes", {"/Environment/JAVA_OPTS": '-Xmx2g -Dname="a b"'}),
    Change(LOGROTATE, "keep fewer logs", {"/logs/app/rotate": "3", "/logs/app/compress": "true"}),
    Change(LOGROTATE, "rotate further logs by size",
           {"/logs/batch": {"paths": "batch/*.log", "size": "100M", "copytruncate": True}}),
    Change(RSYSLOG, "forward messages",
           {"/rules/20-central": {"selector": "*.info", "forward": "127.0.0.1:<port>"}}),
    Change(RSYSLOG, "log as JSON", {"/rules/10-app/format": "json", "/rules/10-app/stop": "true"}),
    Change(RSYSLOG, "receive messages",
           {"/inputs/in": {"protocol": "udp", "address": "127.0.0.1", "port": 5140}}),
    Change(PROMETHEUS, "scrape a target that is down", {"/targets/node/c": "127.0.0.1:<port>"}),
    Change(PROMETHEUS, "label a target",
           {"/targets/node/b": {"address": "<web2>", "labels": {"rack": "r2"}}}),
    Change(PROMETHEUS, "add a job", {"/targets/app/all": {"targets": ["[::1]:8080", "<web3>"]}}),
    Change(EXEC, "pass the hooks of a program", {"/motd": "Maintenance on Friday"}),
    Change(EXEC, "fail the health hook of a program", {"/motd": "broken"}, fails=True),
)
