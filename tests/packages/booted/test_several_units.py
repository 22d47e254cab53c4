"""Services that consist of several units, or that something else starts, under a real systemd.

The tests look only at what a user sees: the answers of the applications, and what the agent says.
"""

import itertools
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.waiting import wait_until

UNITS = "/etc/systemd/system"
PORTS = itertools.count(8000)
APPLICATION = "/usr/bin/python3 -S /srv/application.py"


@pytest.fixture(scope="module")
def host(make):
    host = make("host")
    host.shell("yum -y install etcd-py etcd-py-agent")
    host.write(
        "/srv/application.py", Path(__file__).with_name("judge").joinpath("application.py").read_text()
    )
    host.write(f"{UNITS}/etcd-py-agent.service.d/apps.conf", "[Service]\nReadWritePaths=-/etc/apps\n")
    host.shell("mkdir /etc/apps && systemctl daemon-reload && systemctl enable --now etcd-py etcd-py-agent")
    return host


@dataclass
class App:
    """The units and the resource for the key /NAME. In their settings, "@" stands for that name."""

    host: object
    name: str

    def named(self, text):
        return text.replace("@", self.name)

    def unit(self, name, text):
        self.host.write(f"{UNITS}/{self.named(name)}", self.named(f"[Unit]\n{text}\n"))

    def service(self, name, relations="", settings="", *, crashes=False, start_s=0):
        """Returns its port. With a bad value it exits if it `crashes`, and otherwise answers with that."""
        port = next(PORTS)
        command = f"{APPLICATION} {port} {start_s} {1 if crashes else 'sick'}"
        service = f"EnvironmentFile=/etc/apps/@.env\nExecStart={command}\n{settings}"
        self.unit(f"{name}.service", f"After=etcd-py-agent.service\n{relations}\n[Service]\n{service}")
        return port

    def resource(self, reload):
        template = "contents = 'VALUE={{ getv(\"/@\") }}'\ndest = '/etc/apps/@.env'"
        text = f'[resource]\nkeys = ["/@"]\n[[template]]\n{template}\n[reload]\n{reload}\n'
        self.host.write(f"/etc/etcd-py-agent/conf.d/{self.name}.toml", self.named(text))
        self.host.write(f"/etc/apps/{self.name}.env", "VALUE=old")
        self.put("old")
        self.shell("systemctl daemon-reload && systemctl reload etcd-py-agent")

    def shell(self, script):
        return self.host.shell(self.named(script))

    def put(self, value):
        self.shell(f"etcd-pyctl put /@ {value}")

    def answers(self, value, *ports):
        self.host.wait_for(" && ".join(f'test "$(curl -s 127.0.0.1:{port})" = {value}' for port in ports))

    def logs(self, text):
        self.host.wait_for(self.named(f"journalctl -u etcd-py-agent | grep -- '{text}'"))

    def has_status(self, state):
        self.host.wait_for(self.named(f"sleep 1; etcd-py-agent status | grep '^@ *{state}'"))


@pytest.fixture
def app(host):
    app = App(host, f"app{next(PORTS)}")
    yield app
    app.shell("rm /etc/etcd-py-agent/conf.d/@.toml && systemctl reload etcd-py-agent && systemctl stop '@*'")


def restart_of(unit):
    return f'unit = "{unit}"\naction = "restart"'


def check_good_bad_and_good_change(app, start, ports):
    app.shell(f"systemctl start {start}")
    app.answers("old", *ports)
    app.put("good")
    app.answers("good", *ports)
    app.put("bad")
    app.logs("@: rolled back")
    app.answers("good", *ports)
    app.put("better")
    app.answers("better", *ports)
    app.has_status("APPLIED")


@pytest.mark.parametrize(
    ("relation", "settings", "reload"),
    [
        ("Wants=@-web.service", "Restart=on-failure", restart_of("@.target")),
        ("", "", 'unit = "@.target"'),
        ("Requires=@-web.service", "Type=notify", restart_of("@.target")),
        ("BindsTo=@-web.service", "", 'cmd = "true && systemctl try-restart @.target"'),
        ("", "Type=notify", 'cmd = "systemctl restart @.target"'),
    ],
    ids=["wanted", "only a part", "required", "bound", "slow part"],
)
def test_a_crash_behind_a_target_is_rolled_back(app, relation, settings, reload):
    app.unit("@.target", f"{relation}\nWants=@-other.service")
    web = app.service("@-web", "PartOf=@.target", settings, crashes=True, start_s=3)
    other = app.service("@-other", "PartOf=@.target")
    app.resource(reload)
    check_good_bad_and_good_change(app, "@.target @-web", (web, other))


def test_a_crash_behind_two_targets_is_rolled_back(app):
    app.unit("@.target", "Requires=@-inner.target")
    app.unit("@-inner.target", "PartOf=@.target\nRequires=@-web.service")
    web = app.service("@-web", "PartOf=@-inner.target", "Type=notify", crashes=True)
    app.resource(restart_of("@.target"))
    check_good_bad_and_good_change(app, "@.target", (web,))


@pytest.mark.parametrize(
    ("relation", "settings", "reload"),
    [
        ("BindsTo", "", restart_of("@")),
        ("BindsTo", "Restart=always", 'cmd = "systemctl try-restart @ @-worker"'),
        ("Requires", "Type=notify", 'cmd = "true && systemctl restart @"'),
    ],
    ids=["bound", "both named", "requiring"],
)
def test_the_workers_of_a_crashed_unit_come_back(app, relation, settings, reload):
    main = app.service("@", "", settings, crashes=True)
    worker = app.service("@-worker", f"{relation}=@.service\nAfter=@.service")
    second = app.service("@-second", f"{relation}=@-worker.service\nAfter=@-worker.service")
    app.service("@-stopped", f"{relation}=@.service")
    app.resource(reload)
    check_good_bad_and_good_change(app, "@ @-worker @-second", (main, worker, second))
    app.shell("! systemctl is-active @-stopped")


def test_a_crash_of_a_worker_is_rolled_back(app):
    main = app.service("@")
    worker = app.service("@-worker", "Requires=@.service\nAfter=@.service", crashes=True, start_s=3)
    app.resource(restart_of("@"))
    check_good_bad_and_good_change(app, "@ @-worker", (main, worker))


def test_a_worker_that_has_failed_earlier_stops_no_change(app):
    main = app.service("@")
    app.unit("@-worker.service", "Requires=@.service\n[Service]\nExecStart=/bin/false")
    app.resource(restart_of("@"))
    app.shell("systemctl start @ @-worker")
    app.put("good")
    app.answers("good", main)
    app.has_status("APPLIED")
    app.shell("systemctl is-failed @-worker")


def test_a_worker_comes_back_with_the_corrected_key(app):
    main = app.service("@", crashes=True)
    worker = app.service("@-worker", "BindsTo=@.service\nAfter=@.service")
    app.resource(f"{restart_of('@')}\n[rollback]\nenabled = false")
    app.shell("systemctl start @ @-worker")
    app.answers("old", main, worker)
    app.put("bad")
    app.has_status("FAILED")
    app.put("good")
    app.answers("good", main, worker)


def test_a_stopped_target_stays_stopped(app):
    app.unit("@.target", "Requires=@-web.service")
    web = app.service("@-web", "PartOf=@.target")
    app.resource(restart_of("@.target"))
    app.shell("systemctl start @.target")
    app.put("good")
    app.answers("good", web)
    app.shell("systemctl stop @.target")
    app.put("better")
    app.host.wait_for(f"grep better /etc/apps/{app.name}.env")
    app.has_status("NOT_RUNNING")
    app.shell("! systemctl is-active @.target @-web")


def test_a_target_without_parts_gets_a_warning(app):
    app.unit("@.target", "Wants=@-web.service")
    app.service("@-web")
    app.resource(restart_of("@.target"))
    app.shell("systemctl start @.target")
    app.put("good")
    app.logs("give its services PartOf=@.target")


@pytest.mark.parametrize("reload", [restart_of("@"), 'cmd = "true && systemctl try-restart @"'])
def test_a_service_behind_an_idle_socket_comes_back_with_the_corrected_key(app, reload):
    port = next(PORTS)
    app.unit("@.socket", f"[Socket]\nListenStream=127.0.0.1:{port}")
    app.unit("@.service", f"[Service]\nEnvironmentFile=/etc/apps/@.env\nExecStart={APPLICATION} 0 0 1")
    app.resource(reload)
    app.shell("systemctl start @.socket")
    app.put("bad")
    app.host.wait_for(f"grep bad /etc/apps/{app.name}.env")
    app.host.wait_for(f"curl -sm 1 127.0.0.1:{port}; systemctl is-failed {app.name}.socket")
    app.put("good")
    app.answers("good", port)
    app.has_status("APPLIED")


def test_a_daemon_that_a_reload_script_starts_gets_a_warning(app):
    app.resource('cmd = "setsid sleep infinity &"')
    app.put("good")
    app.logs("@: .* has left .* running inside etcd-py-agent.service")


@pytest.mark.parametrize("tail", ["", " && cp /etc/apps/@.env /etc/apps/@.done"])
def test_the_agents_restart_does_not_keep_two_units_down(app, tail):
    stops_slowly = "ExecStop=/bin/sh -c 'touch /run/@.stops; sleep 3'"
    ports = [app.service(name, settings=stops_slowly) for name in ("@", "@-worker")]
    app.resource(f'cmd = "systemctl try-restart @ @-worker{tail}"')
    app.has_status("NOT_RUNNING")
    app.shell("systemctl start @ @-worker")
    app.has_status("APPLIED")
    app.put("good")
    wait_until(lambda: app.host.run("test", "-e", f"/run/{app.name}.stops").returncode == 0)
    app.shell("systemctl restart etcd-py-agent")
    app.answers("good", *ports)
    assert "not finished" not in app.shell("journalctl -u etcd-py-agent")
    if tail:
        app.host.wait_for(f"grep good /etc/apps/{app.name}.done")


def test_after_a_boot_a_file_below_run_is_back_and_no_missing_folder_stops_the_agent(host):
    host.shell("etcd-pyctl put /app/databases/main postgres://shop:secret@127.0.0.1/shop")
    host.shell("etcd-py-agent init --plugin database --target /run/shop/db.env --start")
    host.shell("rm -r /etc/apps")
    host.reboot()
    host.wait_for("grep secret /run/shop/db.env")
