"""The judge of groups: three hosts that were set up by the first hour meet everyday mistakes, under traffic.

No mistake may harm more than one host. The harm must end without a further command, and neither `--wait` nor
`doctor` may say that all is well while it lasts. The judge looks only at what a user sees: the answers that a
client gets on each host, and the exit statuses and output of commands. Each test ends with the right values.
"""

import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.limits import with_agent_limits
from tests.packages.booted import mistakes
from tests.packages.booted.computer import LONGEST_PAUSE_S
from tests.packages.booted.first_hour import PAGE, follow_blocks, prepare
from tests.packages.booted.mistakes import BLUE, BROKEN, GREEN, INIT, RETIRED, SERVER, SETTINGS
from tests.waiting import SCENARIO_S, wait_until

HOSTS = ("m1", "m2", "m3")
PORTS = {"nginx": 80, "shop": mistakes.SHOP_PORT}
RECORDS = "/srv/records"
AGENT_TOML = "/etc/etcd-py-agent/agent.toml"
AFTERMATH_S = 20
"""How long all must stay well before the harm counts as ended. A crash comes after 10 s."""
NOTICE_S = 5
"""The time that a host has to notice a failing service, and to report it."""

TRAFFIC = f"""
[Unit]
After=nginx.service shop.service
[Service]
ExecStartPre=/bin/sh -c 'until curl -s 127.0.0.1:{PORTS["shop"]}; do sleep 0.2; done'
ExecStart=/usr/bin/python3 /srv/client.py {RECORDS} nginx={PORTS["nginx"]} shop={PORTS["shop"]}
[Install]
WantedBy=multi-user.target
"""


class Judge:
    """Ann and Bob work on the machine `admin`, and `doctor` runs on `m1`."""

    def __init__(self, site):
        self.site = site
        self.faults = []
        self._outages = {}
        """When each outage was first seen, by its host, its service and its place among their answers."""

    def start(self, person, command):
        """Begin a command that writes, and waits for the hosts."""
        return self.site["admin"].spawn(f"HOME=/home/{person} etcd-pyctl {command} --wait")

    def succeeds(self, command):
        """Run such a command of Ann's to its end, and return its output."""
        process = self.start("ann", command)
        output = process.communicate(timeout=SCENARIO_S)[0]
        assert process.returncode == 0, f"{command}\n{output}\n{self.describe()}"
        return output

    def answers(self):
        """Each answer that has differed from the one before, by host and service."""
        found = {(host, service): [] for host in HOSTS for service in PORTS}
        for host, service in found:
            with suppress(FileNotFoundError):
                found[host, service] = self.site[host].read(f"{RECORDS}/{service}.answers").splitlines()
        return found

    def serving(self, answer):
        """The hosts on which a service gives this answer now."""
        return {host for (host, _), answers in self.answers().items() if answers[-1:] == [answer]}

    def outages(self):
        """For how many seconds each outage has lasted that has not ended."""
        now = time.monotonic()
        present = [(*key, len(each)) for key, each in self.answers().items() if each[-1:] == ["down"]]
        return {outage: now - self._outages.setdefault(outage, now) for outage in present}

    def ask_doctor(self):
        """Judge one run of `doctor` by the outages that last from its start to its end."""
        before = self.outages()
        done = self.site["m1"].run("etcd-pyctl", "doctor")
        for outage in before.keys() & self.outages().keys():
            # Until the host has noticed, nobody knows more than that it is testing a change.
            is_warned = before[outage] < NOTICE_S and "note: the rollout" in done.stdout
            if done.returncode == 0 and not is_warned:
                self.faults.append(f"{outage[:2]} is down for {before[outage]:.0f} s; doctor: {done.stdout}")

    def watch(self, *commands):
        """Give no command until these have ended and all hosts serve again. None of them may succeed."""
        well_since, last_answers = time.monotonic(), self.answers()

        def has_ended():
            nonlocal well_since, last_answers
            if is_down := bool(self.outages()):
                self.ask_doctor()
            if is_down or last_answers != self.answers() or any(each.poll() is None for each in commands):
                well_since, last_answers = time.monotonic(), self.answers()
            return time.monotonic() - well_since >= AFTERMATH_S

        wait_until(has_ended, lambda: f"the harm ends\n{self.describe()}", SCENARIO_S, LONGEST_PAUSE_S)
        for command in commands:
            output = command.communicate()[0]
            print(output)
            if command.returncode not in (8, 9):
                self.faults.append(f"--wait has exited with {command.returncode}: {output}")
        print(self.site["m1"].refuses("etcd-pyctl doctor"))

    @contextmanager
    def mistake(self, correction, *, harms, good=()):
        """The mistake and its correction together make requests fail on as many hosts as `harms` says.

        `good` are the shop's answers after good changes meanwhile. Each of those restarts it once.
        """
        self.faults, before = [], self.answers()
        try:
            yield
        finally:
            self.succeeds(correction)
        self.site["m1"].wait_for("etcd-pyctl doctor")
        after = self.answers()
        harmed = set()
        for (host, service), answers in after.items():
            new = answers[len(before[host, service]) :]
            if good and service == "shop":
                is_harmed = not re.fullmatch("".join(f"(down)?{each}" for each in good), "".join(new))
            else:
                is_harmed = "down" in new
            harmed |= {host} if is_harmed else set()
        if len(harmed) != harms:
            self.faults.append(f"requests have failed on {sorted(harmed)}")
        assert not self.faults, "\n".join([*self.faults, self.describe()])
        assert self.serving("green") == self.serving("EUR") == set(HOSTS)

    def describe(self):
        """What helps to understand a failure."""
        texts = [self.site["m1"].run("sh", "-c", "etcd-pyctl rollout status; etcd-pyctl fleet").stdout]
        for host in HOSTS:
            with suppress(AssertionError, subprocess.SubprocessError):  # it is off
                texts += [host, self.site[host].shell("journalctl -u etcd-py-agent -o short-precise -n 25")]
        return "\n".join([*texts, str(self.answers())])


def add_services(computer):
    """Give a host the services of the mistakes, and the traffic."""
    mistakes.add_services(computer)
    computer.write("/srv/client.py", Path(__file__).with_name("judge").joinpath("client.py").read_text())
    computer.write("/etc/systemd/system/traffic.service", TRAFFIC)
    computer.shell(f"mkdir {RECORDS} && systemctl enable --now traffic")


@pytest.fixture(scope="module")
def judge(site):
    """The page up to its first change; then its section "One more file", and two people."""
    judge, first, admin = Judge(site), site["m1"], site["admin"]
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(prepare, [site[name] for name in HOSTS]))
        follow_blocks(site, PAGE[: PAGE.index("## Make two mistakes")])
        first.shell("systemctl stop prometheus")  # It only takes the processor from the others.
        list(at_once.map(add_services, [site[name] for name in HOSTS]))
    for name, value in SETTINGS.items():
        first.shell(f"etcd-pyctl put /shop/{name} '{value}'")
    first.shell("etcd-pyctl grant web --read /shop/")
    for name in HOSTS:
        site[name].write(AGENT_TOML, with_agent_limits(site[name].read(AGENT_TOML)))
        site[name].shell(INIT)
    admin.shell("yum -y install etcd-py")
    for person in ("ann", "bob"):
        invite = f"etcd-pyctl invite operator {person} --write /nginx/ --write /shop/ --group web"
        admin.write(f"/home/{person}/invitation", first.shell(invite))
        admin.shell(f"HOME=/home/{person} etcd-pyctl join /home/{person}/invitation")
    first.wait_for("etcd-pyctl fleet | grep '6 resources: 6 APPLIED$'")
    first.wait_for("etcd-pyctl rollout status web --wait && etcd-pyctl doctor")
    return judge


def test_a_good_change_of_nginx_harms_nobody(judge, capsys):
    before = judge.answers()
    for server, answer in ((BLUE, "blue"), (GREEN, "green")):
        begun_s = time.monotonic()
        command = judge.start("ann", f"put {SERVER} {server}")
        wait_until(lambda answer=answer: judge.serving(answer) == set(HOSTS), judge.describe)
        reached_s = time.monotonic() - begun_s
        output = command.communicate(timeout=SCENARIO_S)[0]
        waited_s = time.monotonic() - begun_s
        assert command.returncode == 0, output
        with capsys.disabled():
            print(f"\na change reaches three hosts in {reached_s:.1f} s; --wait takes {waited_s:.1f} s")
    for host in HOSTS:
        assert judge.answers()[host, "nginx"] == [*before[host, "nginx"], "blue", "green"]


@pytest.mark.parametrize(("command", "harms"), mistakes.IN_NGINX)
def test_a_mistake_in_nginx(judge, command, harms):
    with judge.mistake(f"put {SERVER} {GREEN}", harms=harms):
        judge.watch(judge.start("ann", command))


@pytest.mark.parametrize(("name", "value"), mistakes.IN_THE_APPLICATION)
def test_a_mistake_in_the_application(judge, name, value):
    with judge.mistake(f"put /shop/{name} '{SETTINGS[name]}'", harms=1):
        judge.watch(judge.start("ann", f"put /shop/{name} '{value}'"))


def test_the_wrong_revision_is_reverted(judge):
    """It brings back a server that has worked on all hosts, and has been retired since."""
    judge.succeeds(f"put {SERVER} {RETIRED}")
    judge.succeeds(f"put {SERVER} {GREEN}")
    for host in HOSTS:
        judge.site[host].shell("sed -i 's/200 old/503/' /etc/nginx/conf.d/backends.conf && nginx -s reload")
    revision = judge.site["m1"].shell("etcd-pyctl log /nginx/ -n 1").split()[1]
    with judge.mistake(f"put {SERVER} {GREEN}", harms=0):
        judge.watch(judge.start("bob", f"revert /nginx/ --change {revision} --yes"))


def test_two_people_at_once(judge):
    """Bob's mistake comes while the canary tests Ann's good change. Only her change reaches all hosts."""
    revision = judge.site["m1"].shell("etcd-pyctl log /shop/ -n 1").split()[1]
    with judge.mistake(f"revert /shop/ --to {revision} --yes", harms=1, good=("USD", "EUR")):
        of_ann = judge.start("ann", "put /shop/currency USD")
        wait_until(lambda: judge.serving("USD"), "a host has Ann's change")
        of_bob = judge.start("bob", "put /shop/cache_mb 6400")
        output = of_ann.communicate(timeout=SCENARIO_S)[0]
        assert of_ann.returncode == 0 and judge.serving("USD") == set(HOSTS), output
        judge.watch(of_bob)


def test_one_host_is_off(judge):
    """It misses a good change and a mistake, and then returns to the good one."""
    off = judge.site["m3"]
    with judge.mistake(f"put {SERVER} {GREEN}", harms=0):
        off.cut_power()
        try:
            assert "m3" in judge.succeeds(f"put {SERVER} {BLUE} --allow-stopped")
            judge.watch(judge.start("ann", f"put {SERVER} {BROKEN}"))
        finally:
            off.host.plug_in()
            off.start()
        wait_until(lambda: judge.serving("blue") == set(HOSTS), judge.describe, SCENARIO_S)
        judge.watch()
