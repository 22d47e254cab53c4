"""One contract for all plugins, with the packaged unit and the distribution's configuration of each service.

It follows `init` and the README as printed, and asks the service after each event. The machines have a
network of their own. `make test-release PARTS=plugins` runs it.
"""

import json
import subprocess
import tomllib
from pathlib import Path
from shlex import quote

import pytest

from tests import markdown
from tests.packages.booted.network import Network
from tests.packages.booted.plugin_cases import APPLICATION, BACKEND, CASES, UNITS
from tests.waiting import SCENARIO_S, wait_until

RESOURCES = "/etc/etcd-py-agent/conf.d"


@pytest.fixture(scope="module")
def network():
    network = Network(2)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def services(base, disks):
    subprocess.run(
        [Path(__file__).with_name("make_services.sh"), base, disks / "services"],
        check=True,
        timeout=SCENARIO_S,
    )
    return disks / "services"


@pytest.fixture(scope="module")
def machine(network, make, services):
    computer = make("lb1", network.hosts[0], layer=services)
    computer.shell("yum -y install etcd-py etcd-py-agent")
    urls = "http://10.0.0.1:2379,http://127.0.0.1:2379"
    computer.shell(
        f"sed -i -E 's#^(ETCD_(LISTEN|ADVERTISE)_CLIENT_URLS)=.*#\\1={urls}#' /etc/etcd-py/etcd-py.conf"
    )
    computer.write("/srv/backend.py", BACKEND)
    computer.write("/usr/bin/app", APPLICATION, 0o755)
    for name, text in UNITS.items():
        computer.write(f"/etc/systemd/system/{name}.service", text)
    computer.shell("systemctl enable --now etcd-py")
    return computer


@pytest.fixture
def host(machine, case):
    """The machine with the services of one case, and nothing of the others."""
    hosts = machine.read("/etc/hosts")
    if case.units:
        machine.shell(f"SYSTEMCTL_SKIP_SYSV=1 systemctl enable --now {case.units}")
    machine.shell(case.preparation)
    yield machine
    print(machine.shell("journalctl -o cat -n 40"))
    machine.shell(
        f"rm -rf {RESOURCES}/*.toml /etc/systemd/system/etcd-py-agent.service.d && "
        f"SYSTEMCTL_SKIP_SYSV=1 systemctl disable --now etcd-py-agent backend@8080 {case.units} && "
        "rm -rf /var/lib/etcd-py-agent/* /etc/app /etc/dnsmasq.d/etcd* && etcdctl del --prefix /"
    )
    machine.write("/etc/hosts", hosts)


def examples(case, language):
    section = markdown.section(markdown.read(f"plugins/{case.plugin}/README.md"), "Examples")
    return [block.text for block in markdown.blocks(section) if block.language == language]


def put(case, value):
    return f"etcdctl put {case.key} {quote(value)}"


def answers(case, pattern):
    return f"({case.question}) | grep -E {quote(pattern)}"


def resources(host):
    path = host.root / "var/lib/etcd-py-agent/status.json"
    return json.loads(path.read_text())["resources"] if path.exists() else []


def await_state(host, state, *, has_warning=False):
    """Wait until the agent's only resource has this state."""
    wait_until(
        lambda: (
            [(found["state"], bool(found["warnings"])) for found in resources(host)] == [(state, has_warning)]
        ),
        lambda: f"{state}: {resources(host)}",
    )


def await_success(host, script):
    wait_until(lambda: host.run("sh", "-c", f"{script} || {{ sleep 0.2; false; }}").returncode == 0, script)


def follow_init(host, case, options=""):
    printed = host.shell(f"etcd-py-agent init --plugin {case.plugin} {case.init_options} {options}")
    # The last step, `status`, exits with 6 while the first apply is still going on.
    host.shell("set -e\n" + printed.partition("Next:\n")[2].rstrip() + " || [ $? = 6 ]")


def use_example(host, case):
    """Put the README's resource in the place of that of `init`, whose prefix and file it must have."""
    text, path = examples(case, "toml")[case.example], f"{RESOURCES}/{case.plugin}.toml"
    if case.first_answer:
        of_init, example = tomllib.loads(host.read(path)), tomllib.loads(text)
        assert example["resource"]["prefix"] == of_init["resource"]["prefix"]
        assert example["template"][0]["dest"] == of_init["template"][0]["dest"]
    host.write(path, text)
    host.shell("systemctl enable etcd-py-agent && systemctl restart etcd-py-agent")


def put_example_keys(host, case):
    blocks = examples(case, "console")
    host.shell("set -e\n" + blocks[min(case.example, len(blocks) - 1)])


@pytest.mark.parametrize("case", CASES.values(), ids=list(CASES))
def test_the_service_follows_its_keys(host, case):
    def serves(pattern):
        await_success(host, answers(case, pattern))
        await_state(host, "APPLIED")

    # The first apply.
    if case.first_answer:
        follow_init(host, case)
    else:
        host.shell(f"set -e\n{examples(case, 'sh')[0]}{put(case, case.value % 1)}")
        use_example(host, case)
    host.shell(case.after_init)
    await_success(host, answers(case, case.first_answer or case.answer % 1))
    await_state(host, "APPLIED", has_warning=case.plugin == "database")  # Its example has no server.

    # A change, a bad value, and a burst.
    show_processes = f"systemctl show -p MainPID {case.units}"
    processes = host.shell(show_processes)
    host.shell(put(case, case.value % 2))
    serves(case.answer % 2)
    host.shell(put(case, case.bad_value))
    await_state(host, "FAILED")
    await_success(host, answers(case, case.answer % 2))
    host.shell(" && ".join(put(case, case.value % digit) for digit in range(3, 10)))
    serves(case.answer % 9)
    host.shell(case.always)
    assert not case.keeps_process or host.shell(show_processes) == processes

    host.reboot()
    serves(case.answer % 9)

    # The removal of the last key.
    await_success(host, f"etcdctl del --prefix /{case.key.split('/')[1]}")
    if case.keeps_last_value:
        await_state(host, "FAILED")
        host.shell(answers(case, case.answer % 9))
    else:
        await_state(host, "WAITING_PROBE")
        host.shell(answers(case, case.answer % 9))
        host.shell(f"etcd-py-agent apply --force {resources(host)[0]['name']}")
        await_success(host, f"! {answers(case, case.answer % 9)}")
        await_state(host, "APPLIED")

    if case.example_works:
        host.shell("systemctl stop etcd-py-agent")
        put_example_keys(host, case)
        use_example(host, case)
        await_success(host, case.example_works)
        # The probe warns of the servers of an example that do not exist here.
        await_state(host, "APPLIED", has_warning=case.plugin in ("nginx", "haproxy", "database"))
    for unit in case.units.split():
        host.shell(f"systemctl is-active {unit}")


@pytest.mark.parametrize("case", [CASES["keepalived"]], ids=["keepalived"])
def test_failover(host, case, network, make, services):
    def only(holder, other):
        await_success(holder, case.example_works)
        await_success(other, f"! {case.example_works}")

    second = make("lb2", network.hosts[1], layer=services)
    second.shell("yum -y install etcd-py-agent")
    second.shell("systemctl start haproxy")
    for computer in (host, second):
        follow_init(computer, case, "--store http://10.0.0.1:2379")
    for computer in (host, second):
        computer.shell("systemctl stop etcd-py-agent")
    host.shell("etcdctl del --prefix /keepalived")
    put_example_keys(host, case)
    for computer in (host, second):
        use_example(computer, case)
        computer.shell(case.after_init)
    only(host, second)
    host.shell("systemctl stop haproxy")
    only(second, host)
    host.shell("systemctl start haproxy")
    only(host, second)
    host.shell(
        """etcdctl put /keepalived/instances/web/hosts/lb2 '{"address": "10.0.0.2", "priority": 200}'"""
    )
    only(second, host)
    second.cut_power()
    await_success(host, case.example_works)


def test_each_plugin_has_a_case():
    plugins = {path.parent.name for path in markdown.ROOT.glob("plugins/*/README.md")}
    assert {case.plugin for case in CASES.values()} == plugins
