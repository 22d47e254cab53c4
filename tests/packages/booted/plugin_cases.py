"""The description of each plugin for `test_plugin_contract.py`."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Case:
    """How to set a plugin up, and how to ask its service. Answers are regular expressions for `grep -E`."""

    plugin: str
    key: str
    value: str  # with %d for a digit
    bad_value: str
    question: str  # a shell command
    answer: str  # with %d for the same digit
    first_answer: str = ""  # with the keys that `init` prints; "" starts from the README instead
    keeps_last_value: bool = False  # without keys the resource fails, and the service stays as it is
    keeps_process: bool = False  # changes restart none of the units
    units: str = ""
    preparation: str = ":"  # what the host has before the agent
    init_options: str = ""
    after_init: str = ":"
    example: int = 0  # among the resources in the README's section Examples
    example_works: str = ""  # a shell command
    always: str = ":"  # a shell command that must succeed after a change


# It answers with the address at which it was reached.
BACKEND = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.connection.getsockname()[0].encode())
http.server.ThreadingHTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
"""
# It shows what it has read at its start.
APPLICATION = '#!/bin/sh\n{ echo "$@"; env; cat /etc/app/app.json; } > /run/app.seen\nexec sleep infinity\n'
_INSTALL = "[Install]\nWantedBy=multi-user.target\n"
UNITS = {
    "backend@": f"[Service]\nExecStart=/usr/bin/python3 /srv/backend.py %i\n{_INSTALL}",
    "app": f"[Service]\nExecStart=/usr/bin/app\nEnvironmentFile=-/etc/app/database.env\n{_INSTALL}",
    "worker@": f"[Service]\nExecStart=/usr/bin/app\n{_INSTALL}",
}
_PROXY = {
    "keeps_process": True,
    "value": "127.0.0.%d:8081",
    "bad_value": "127.0.0.1:99999",
    "question": "curl -s -m 5 http://127.0.0.1:8080/",
    "answer": "^127.0.0.%d$",
    "first_answer": "^127.0.0.1$",
    "example_works": "systemctl reset-failed; systemctl start backend@8080; "
    "curl -s -H 'Host: example.com' 127.0.0.1 | grep 10.0.0.1",
}
_ADDRESS = {"value": "192.0.2.1%d", "bad_value": "192.0.2.256", "answer": "192.0.2.1%d"}
_ZONE = {
    **_ADDRESS,
    "key": "/dns/zones/corp.example/records/web/A",
    "question": "timeout 5 drill -Q web.corp.example @127.0.0.1",
    "example_works": "drill www.corp.example @127.0.0.1 | grep 10.0.0.7 && "
    "drill shop.apps.corp.example @127.0.0.1 | grep 10.0.0.8",
}
_DROP_IN = {
    "key": "/units/app/Service/TimeoutStopSec",
    "value": "3%ds",
    "bad_value": "soon",
    "answer": "=3%ds",
    "first_answer": "=20s",
}
_TARGETS = "curl -s http://127.0.0.1:9090/api/v1/targets"
_ROTATION = "logrotate --debug /etc/logrotate.conf 2>&1 | tr -d '\\n'"
_USERS = "".join(f"create user u{digit} password 'p w';" for digit in range(10))

CASES = {
    "nginx": Case("nginx", "/nginx/upstreams/app/servers/a", units="nginx backend@8081", example=1, **_PROXY),
    "haproxy": Case(
        "haproxy",
        "/haproxy/backends/app/servers/a",
        units="haproxy backend@8081",
        always="! grep timeout /etc/haproxy/conf.d/etcd-py-agent.cfg",
        **_PROXY,
    ),
    "database": Case(
        "database",
        "/app/databases/main",
        value='{"host": "127.0.0.1", "user": "u%d", "password": "p w", "database": "postgres"}',
        bad_value='{"host": "127.0.0.1", "user": "u1", "port": "none"}',
        question="url=$(sed -n 's/^DATABASE_URL=//p' /run/app.seen); "
        """case $url in *@127.0.0.1*) psql "$url" -wAtc 'select user' ;; *) echo "$url" ;; esac""",
        answer="^u%d$",
        first_answer="app:change%20me@10.0.0.5",
        keeps_last_value=True,
        units="app postgresql",
        preparation=f'runuser -u postgres -- psql -c "{_USERS}"',
        init_options="--reload app.service",
        example_works="grep blue: /run/app.seen",
    ),
    "files": Case(
        "files",
        "/app/port",
        value="808%d",
        bad_value="\udcff",
        question="cat /run/app.seen",
        answer='"port": 808%d',
        first_answer='"port": 8080',
        units="app",
        init_options="--reload app.service",
        example_works="grep journal /run/app.seen",
    ),
    "systemd": Case(
        "systemd",
        question="systemctl show -p TimeoutStopUSec app",
        units="app",
        example_works="grep REGION=eu /run/app.seen && grep 'port 8080' /run/app.seen",
        **_DROP_IN,
    ),
    "template-unit": Case(
        "systemd",
        question="systemctl show -p TimeoutStopUSec worker@1",
        units="worker@1",
        init_options="--target /etc/systemd/system/worker@.service.d/50-etcd.conf",
        **_DROP_IN,
    ),
    "exec": Case(
        "exec",
        "/motd",
        value="text %d",
        bad_value="x" * 5000,
        question="cat /etc/motd.d/etcd",
        answer="text %d",
        keeps_last_value=True,
    ),
    "hosts": Case(
        "hosts",
        "/net/hosts/db1.example",
        question="getent -s files hosts db1.example",
        first_answer="10.0.0.5",
        after_init="echo '192.0.2.99 own' >> /etc/hosts",
        always="getent -s files hosts own localhost",
        example_works="getent -s files hosts www.example | grep 10.0.0.6",
        **_ADDRESS,
    ),
    "hosts-dnsmasq": Case(
        "hosts",
        "/net/hosts/db2.example",
        question="drill -Q db2.example @127.0.0.1",
        units="dnsmasq",
        example=1,
        keeps_process=True,
        example_works="drill database.example @127.0.0.1 | grep 10.0.0.5",
        **_ADDRESS,
    ),
    "zones": Case("zones", first_answer="192.0.2.6", units="dnsmasq", example=2, **_ZONE),
    "zones-unbound": Case("zones", units="unbound", keeps_process=True, **_ZONE),
    "prometheus": Case(
        "prometheus",
        "/scrape/targets/node/a",
        value="127.0.0.%d:9100",
        bad_value="two words",
        question=_TARGETS,
        answer="127.0.0.%d:9100",
        first_answer="10.0.0.1:9100",
        units="prometheus",
        example_works=f"{_TARGETS} | grep app.example:8080",
    ),
    "rsyslog": Case(
        "rsyslog",
        "/rsyslog/rules/10-app/file",
        value="app%d.log",
        bad_value="../etc/passwd",
        question='logger -t app "probe $$."; sleep 0.5; grep -lF "probe $$." /var/log/app*.log',
        answer="app%d.log",
        first_answer="app.log",
        units="rsyslog",
        always="stat -c '%a %G' /var/log/app.log | grep -x '640 adm'",
        example_works="logger -d -n 127.0.0.1 -P 514 link down; grep -r 'link down' /var/log/remote",
    ),
    "logrotate": Case(
        "logrotate",
        "/logrotate/logs/app/rotate",
        value="2%d",
        bad_value="many",
        question=_ROTATION,
        answer="app.log[^(]*.2%d rotations",
        first_answer="app.log[^(]*.14 rotations",
        preparation="sed -i '1i su root adm' /etc/logrotate.conf; install -d -m 775 -g adm /var/log/app; "
        "touch /var/log/app/app.log",
        example_works=f"{_ROTATION} | grep 'shop/[^(]*(14 rotations'",
    ),
    "keepalived": Case(
        "keepalived",
        "/keepalived/instances/web/virtual_ipaddress",
        question="ip address show eth0",
        first_answer="192.0.2.100",
        units="keepalived haproxy",
        keeps_process=True,
        after_init="systemctl enable --now keepalived",
        example_works="ip address show eth0 | grep 10.0.0.100",
        **_ADDRESS,
    ),
}
