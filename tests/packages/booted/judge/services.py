"""The kinds of service that the judge runs side by side. Each has a unit, and a resource for one key."""

import itertools
from dataclasses import dataclass

RECORDS = "/var/lib/judge"
KEY = "/judge/value"
PORTS = itertools.count(8000)
"""Each service takes the next one, because all of them run on one machine."""


@dataclass(frozen=True)
class Kind:
    """arguments: of application.py. settings: of the unit. port 0: it does not run as a server."""

    name: str
    port: int = 0
    arguments: str = ""
    settings: str = ""
    reload: str = '[reload]\nunit = "{name}.service"\naction = "restart"'
    has_health_check: bool = True

    @property
    def dest(self):
        return "/etc/nginx/conf.d/judge.conf" if self is NGINX else f"/etc/judge/{self.name}.env"

    @property
    def unit(self):
        """For nginx, a drop-in."""
        common = (
            "[Unit]\nAfter=etcd-py-agent.service\n"
            f"[Service]\nExecStartPre=/bin/sh -c 'echo start >>{RECORDS}/{self.name}.starts'\n"
        )
        if self is NGINX:
            return common
        if self.arguments:
            common += f"ExecStart=/usr/bin/python3 -S /srv/application.py {self.port} {self.arguments}\n"
        return (
            f"{common}EnvironmentFile={self.dest}\n{self.settings}\n[Install]\nWantedBy=multi-user.target\n"
        )

    @property
    def resource(self):
        value = f'{{{{ getv("{KEY}") }}}}'
        contents = f"VALUE={value}"
        if self is NGINX:
            status = f'{{{{ 503 if getv("{KEY}").startswith("bad") else 200 }}}}'
            contents = f"server {{ listen 127.0.0.1:{self.port}; return {status} {value}; }}"
        health = f'[health]\nhttp = "http://127.0.0.1:{self.port or 9}/"' if self.has_health_check else ""
        return (
            f'[resource]\nkeys = ["{KEY}"]\nwait = {{ min = "0s" }}\n'
            f"[[template]]\ncontents = '{contents}'\ndest = '{self.dest}'\n"
            f"{self.reload.format(name=self.name)}\n{health}\n"
        )


NGINX = Kind("nginx", next(PORTS), reload="[plugins.nginx]")
RESTARTING = Kind("restarting", next(PORTS), "0 1", "Restart=always\nRestartSec=2")
SERVERS = (
    NGINX,
    Kind("slow", next(PORTS), "8 sick", "TimeoutStartSec=30"),
    Kind("notifying", next(PORTS), "3 1", "Type=notify"),
    Kind("crashing", next(PORTS), "0 1"),
    RESTARTING,
    Kind("exiting", next(PORTS), "0 0"),
    Kind("unchecked", next(PORTS), "5 1", has_health_check=False),
    Kind("commanded", next(PORTS), "0 1", reload='[reload]\ncmd = "systemctl try-restart {name}"'),
    Kind("paired", next(PORTS), "0 1", reload='[reload]\ncmd = "systemctl try-restart {name} stopped"'),
)
STOPPED = Kind("stopped", arguments="0 1")
FAILED_JOB = Kind(
    "failed-job",
    settings="Type=oneshot\nExecStart=/bin/false",
    reload='[plugins.systemd]\nunit = "{name}.service"\naction = "restart"',
    has_health_check=False,
)
RUNNING_JOB = Kind("running-job", settings="ExecStart=/bin/sleep infinity", has_health_check=False)
JOBS = (FAILED_JOB, RUNNING_JOB)
KINDS = (*SERVERS, STOPPED, *JOBS)
TIMER = "[Timer]\nOnActiveSec=0\nAccuracySec=1ms\n[Install]\nWantedBy=timers.target\n"
