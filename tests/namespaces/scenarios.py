"""Scenarios for three real members: one type of fault each, while clients send requests.

`main` is the program of one scenario, in its own namespaces (`isolation.py`). The seed determines which
member is hit, and for how long. Each scenario checks that its fault occurred (dropped packets, stopped
processes, new terms), that clients were served whenever possible, that the members recover without help, and
that the checkers find no error. Its last line of output has the counts.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc

from tests.faults.test_full_disk import Junk
from tests.namespaces.machines import Machine, Machines
from tests.namespaces.network import Loopback, Network
from tests.namespaces.scenario import QUICK, Scenario
from tests.namespaces.traffic import Traffic
from tests.namespaces.transfers import receiver_killed, sender_killed
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

NO_SPACE = "etcdserver: no space left on device"


# --- processes ----------------------------------------------------------------------------------------------


def killed(scenario: Scenario) -> None:
    """SIGKILL to a follower, then to the leader, then to a random member, with a restart after each. The
    checkers are tested, too."""
    scenario.are_checkers_tested = True
    with scenario.running() as (cluster, _):
        kinds = ["follower", "leader", scenario.draw.choice(["follower", "leader"])]
        for kind in kinds:
            leader = cluster.head()
            victim = leader if kind == "leader" else scenario.draw.choice(cluster.others(leader))
            victim.kill()
            scenario.counts[f"{kind} killed"] += 1
            scenario.goes_on()
            if victim is leader:
                assert cluster.head(victim) is not victim
            cluster.start(victim)
            scenario.recovered()
    assert scenario.counts["terms passed"] >= scenario.counts["leader killed"]


def paused(scenario: Scenario) -> None:
    """SIGSTOP to the leader and to a follower for longer than an election takes, then SIGCONT."""
    with scenario.running() as (cluster, _):
        for kind in ("leader", "follower", "leader"):
            leader = cluster.head()
            victim = leader if kind == "leader" else scenario.draw.choice(cluster.others(leader))
            victim.pause()
            scenario.counts[f"{kind} paused"] += 1
            begun_s = time.monotonic()
            scenario.goes_on()
            # The pause must be longer than the election of a new leader.
            time.sleep(max(0.0, begun_s + scenario.draw.uniform(1.5, 4.0) - time.monotonic()))
            if kind == "leader":
                cluster.head(victim)
            victim.resume()
            scenario.recovered()
            if kind == "leader":
                scenario.counts["leader changed"] += cluster.head() is not leader
    assert scenario.counts["terms passed"] >= 2, scenario.counts


def all_killed(scenario: Scenario) -> None:
    """SIGKILL to all at once, twice, under load; they restart at once, or one after another."""
    with scenario.running() as (cluster, _):
        for at_once in (True, False):
            for machine in cluster.machines:
                assert machine.process is not None
                machine.process.kill()
            for machine in cluster.machines:
                machine.kill()
            scenario.counts["all killed"] += 1
            order = scenario.draw.sample(cluster.machines, 3)
            if at_once:
                cluster.start(*order)
            else:
                cluster.start(*order[:2])
                scenario.goes_on()
                cluster.start(order[2])
            scenario.recovered()
            scenario.traffic.wait_for_answers(60)
    assert scenario.counts["terms passed"] >= 2, scenario.counts


def certificates_replaced(scenario: Scenario) -> None:
    """Each member in turn gets a new key and certificate under load, loads them without a restart, and then
    restarts, so that all its links use them."""
    issuer = Issuer(scenario.folder, "issuer")
    with scenario.running(issuer=issuer) as (cluster, _):
        for machine in cluster.machines:
            machine.issue(issuer)
            wait_until(lambda machine=machine: "loaded TLS files" in machine.output, "the new certificate")
            scenario.counts["certificates replaced"] += 1
            machine.kill()
            scenario.goes_on()
            cluster.start(machine)
            scenario.recovered()


# --- the network --------------------------------------------------------------------------------------------


@contextmanager
def broken(scenario: Scenario, name: str, lasts_s: float) -> Iterator[None]:
    """A fault of the network that ends after `lasts_s`; it must drop packets."""
    begun_s = time.monotonic()
    yield
    time.sleep(max(0.0, begun_s + lasts_s - time.monotonic()))
    dropped = scenario.network.heal()
    assert dropped > 0, f"nothing was dropped: {name}"
    scenario.counts[name] += 1
    scenario.counts["packets dropped"] += dropped
    scenario.recovered()


def others_elect(scenario: Scenario, cluster: Machines, old: Machine) -> None:
    """Wait until both other members follow one of them."""
    new = cluster.head(old)
    assert new is not old
    scenario.counts["leader changed"] += 1


def refuses(machine: Machine, *, serializable: bool = False) -> bool:
    """Whether the member refuses a read; a linearizable one must be refused without a quorum."""
    with machine.calls() as calls:
        try:
            calls.range(key=b"k", timeout_s=WAIT_S if serializable else 1.0, serializable=serializable)
        except grpc.RpcError:
            return True
    return False


def wait_for_refusal(machine: Machine) -> None:
    wait_until(lambda: refuses(machine), f"{machine.name} alone refuses a linearizable read")


def partitioned(scenario: Scenario) -> None:
    """Two members on one side and one on the other: first a follower alone, then the leader alone."""
    network = scenario.network
    with scenario.running() as (cluster, _):
        for kind in ("follower", "leader", "leader"):
            leader = cluster.head()
            alone = leader if kind == "leader" else scenario.draw.choice(cluster.others(leader))
            before = scenario.term()
            with broken(scenario, f"{kind} in the minority", scenario.draw.uniform(2.0, 4.0)):
                network.cut([alone.number], [other.number for other in cluster.others(alone)])
                if kind == "leader":
                    others_elect(scenario, cluster, leader)
                scenario.goes_on()
                wait_for_refusal(alone)
                assert not refuses(alone, serializable=True)
            if kind == "follower":
                # With PreVote the member rejoins without an election.
                assert scenario.term() == before


def leader_cut_off(scenario: Scenario) -> None:
    """The leader is cut off from members and clients; then all three from each other. Default timeouts."""
    network = scenario.network
    with scenario.running() as (cluster, _):
        leader = cluster.head()
        with broken(scenario, "leader cut off", 4.0):
            network.unplug(leader.number)
            others_elect(scenario, cluster, leader)
            scenario.goes_on()
            assert leader.status(1.0) is None
        with broken(scenario, "everyone alone", 3.0):
            for machine in cluster.machines:
                others = [other.number for other in cluster.others(machine)]
                network.cut([machine.number], others)
            for machine in cluster.machines:
                wait_for_refusal(machine)
    assert scenario.counts["terms passed"] >= 1, scenario.counts


def one_way(scenario: Scenario) -> None:
    """Packets are lost in one direction only: those from the leader, those to the leader, those
    from a follower."""
    network = scenario.network
    with scenario.running() as (cluster, _):
        kinds = ["leader is not heard", "leader is deaf", "follower is not heard"]
        for kind in scenario.draw.sample(kinds, 3):
            leader = cluster.head()
            follower = scenario.draw.choice(cluster.others(leader))
            with broken(scenario, kind, scenario.draw.uniform(2.0, 4.0)):
                for other in cluster.others(leader):
                    if kind == "leader is not heard":
                        network.drop(leader.number, other.number)
                    elif kind == "leader is deaf":
                        network.drop(other.number, leader.number)
                if kind == "follower is not heard":
                    for other in cluster.others(follower):
                        network.drop(follower.number, other.number)
                else:
                    others_elect(scenario, cluster, leader)
                scenario.goes_on()
    assert scenario.counts["terms passed"] >= 2, scenario.counts


def bridged(scenario: Scenario) -> None:
    """Two members are not connected with each other, but with the third: first as a follower, then
    as the leader."""
    network = scenario.network
    with scenario.running() as (cluster, _):
        for kind in ("follower sees both", "leader sees both", "follower sees both"):
            leader = cluster.head()
            between = leader if kind == "leader sees both" else scenario.draw.choice(cluster.others(leader))
            one, other = cluster.others(between)
            with broken(scenario, kind, scenario.draw.uniform(2.0, 4.0)):
                network.cut([one.number], [other.number])
                scenario.goes_on()


# --- disks --------------------------------------------------------------------------------------------------


def full_disk(scenario: Scenario) -> None:
    """The disk of a follower is full, then the leader's, while clients write."""
    with scenario.running(disk_bytes=96 << 20) as (cluster, traffic):
        for kind in ("follower", "leader"):
            leader = cluster.head()
            victim = leader if kind == "leader" else scenario.draw.choice(cluster.others(leader))
            junk = Junk(victim.disk)
            # The member releases its reserves one after another.
            wait_until(lambda junk=junk: junk.fill() or not junk.free_bytes, "a full disk")
            scenario.counts[f"disk of the {kind} full"] += 1
            if kind == "follower":
                scenario.goes_on()
            wait_for_no_space(traffic)
            refused_s = traffic.now()
            time.sleep(3.0)
            went_on = wait_until(lambda since_s=refused_s: traffic.written(since_s), "a write that is taken")
            scenario.counts[f"puts while the {kind}'s disk is full"] += went_on
            junk.remove()
            scenario.recovered()
            scenario.traffic.wait_for_answers(60)


def wait_for_no_space(traffic: Traffic) -> None:
    """Wait until a write is refused because of the full disk."""
    before = traffic.counts[NO_SPACE]
    wait_until(lambda: traffic.counts[NO_SPACE] > before, "a write refused for want of room")


# --- all faults ---------------------------------------------------------------------------------------------


def storm(scenario: Scenario) -> None:
    """Random faults one after another, two at a time."""
    network, draw = scenario.network, scenario.draw
    with scenario.running() as (cluster, _):
        for _round in range(5):
            victim, other = draw.sample(cluster.machines, 2)
            kind = draw.choice(["kill", "pause"])
            if kind == "kill":
                victim.kill()
            else:
                victim.pause()
            time.sleep(draw.uniform(0.0, 1.0))
            shape = draw.choice(["cut", "drop", "unplug"])
            if shape == "cut":
                network.cut([other.number], [one.number for one in cluster.others(other)])
            elif shape == "drop":
                network.drop(other.number, draw.choice(cluster.others(other)).number)
            else:
                network.unplug(other.number)
            time.sleep(draw.uniform(0.5, 2.5))
            if kind == "kill":
                victim.launch()
            else:
                victim.resume()
            time.sleep(draw.uniform(0.0, 1.0))
            scenario.counts["packets dropped"] += network.heal()
            scenario.counts[f"{kind} and {shape}"] += 1
            scenario.recovered()
            scenario.traffic.wait_for_answers(30)
    assert scenario.counts["packets dropped"] > 0


SCENARIOS: dict[str, Callable[[Scenario], None]] = {
    function.__name__: function
    for function in (
        *(killed, paused, all_killed, certificates_replaced),
        *(partitioned, leader_cut_off, one_way, bridged),
        *(full_disk, storm, receiver_killed, sender_killed),
    )
}
AT_DEFAULTS = ("leader_cut_off", "all_killed")
# A loaded machine must not cause an election: the scenario compares terms.
SLOW = {"partitioned": ("--heartbeat-interval", "150", "--election-timeout", "1500")}


def main(name: str, hosts: str, folder: str, seed: str) -> None:
    """Run one scenario. hosts: "namespaces" or "loopback"."""
    places = Network(Path(folder), 3) if hosts == "namespaces" else Loopback()
    flags = () if name in AT_DEFAULTS else SLOW.get(name, QUICK)
    scenario = Scenario(Path(folder), places, int(seed), flags)
    SCENARIOS[name](scenario)
    print(scenario.report())
