"""Simulate one seed or several: `python -m tests.sim.run SEED` or `python -m tests.sim.run FIRST..LAST`.

A run has two phases. In the safety phase faults occur, and no invariant may be violated. In the
liveness phase a majority works without faults and must serve: it has a leader within ten election
timeouts, and within thirty seconds all requests are answered and the members are equal and idle. Then
the history is checked (`verdict.py`).

A run in which the clients completed few calls proves nothing; it is counted as void (`tally.py`).

With `--liveness` the seeds are those of `liveness.py`, in which a minority stays sick.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from math import inf
from pathlib import Path

from etcd_server.raft.quorum import majority
from tests.sim.clients import Clients
from tests.sim.faults import Faults, heal
from tests.sim.invariants import Invariants, Record
from tests.sim.leases import LeaseLedger
from tests.sim.liveness import LivenessRun, draw_liveness_plan
from tests.sim.network import Network
from tests.sim.node import Cluster
from tests.sim.plan import Plan, draw_plan
from tests.sim.tally import Report, shortcomings, summary, total
from tests.sim.verdict import check_run
from tests.sim.world import Violation, World

LIVENESS_S = 30.0
VOID_SHARE = 0.5
TWICE_SHARE = 20  # one of this many seeds runs twice


class Simulation:
    """One run: the world and its parts."""

    def __init__(self, plan: Plan, scratch: Path, stack: ExitStack) -> None:
        self.plan = plan
        self.world = World(plan)
        self.invariants = Invariants(self.world)
        self.network = Network(self.world, lambda message: self.cluster.deliver(message))
        self.cluster = Cluster(self.world, self.network, self.invariants, scratch)
        stack.callback(self._close)
        for member_id in self.cluster.first_members:
            self.cluster.add_host(member_id)
        self.hosts = self.cluster.hosts
        self.clients = Clients(self.world, self.cluster)
        self._leases = LeaseLedger(self.world, self.clients.history.leases)
        self.invariants.first_applied = self._first_applied

    def _first_applied(self, record: Record) -> None:
        self._leases.applied(record)
        if self.plan.has_v2:
            self.clients.v2.applied(record)

    def _close(self) -> None:
        for host in self.cluster.all_hosts.values():
            host.close()

    def run(self) -> None:
        """Run to the end and check the history. Raises Violation."""
        world, plan = self.world, self.plan
        for host in self.hosts:
            world.after(host.draw.uniform(0, 0.2), host.start)
        self.clients.begin()
        faults = Faults(world, self.network, self.hosts)
        world.run_until(plan.safety_s)
        faults.is_over = True
        self._recover()
        check_run(world, self.invariants, self.clients.history, self.hosts)
        self.clients.v2.check(self.hosts)

    # --- liveness -----------------------------------------------------------------------------------------

    def _recover(self) -> None:
        world, plan = self.world, self.plan
        world.trace("world", "everything heals")
        draw = world.source("healing")
        state = list(self.hosts)
        # If the membership changes, the next change may need any of the members.
        if not plan.membership_interval_s and draw.random() < 0.4:
            state = sorted(
                draw.sample(self.hosts, draw.randint(majority(len(self.hosts)), len(self.hosts))),
                key=lambda host: host.member_id,
            )
        self.network.heal()
        for host in list(self.hosts):
            if host in state:
                heal(host)
            else:
                host.kill(1e9)
                host.has_power = False
                self.hosts.remove(host)
        # The constant is for members that were paused for long: they first have to notice their
        # outdated state.
        self._wait("leader", 10 * 2 * plan.election_timeout_s + 5, lambda: self._have_leader())
        self.clients.is_asking = False
        self._wait("quiet", LIVENESS_S, lambda: self._is_quiet())
        quiet_s = world.now
        world.run_until(quiet_s + 0.1)  # until the sent messages have arrived
        for watcher in self.clients.watchers:
            if watcher.stream_id and watcher.host in self.hosts and watcher.sessions[-1].begun_s <= quiet_s:
                watcher.sessions[-1].is_current = True
        for host in self.hosts:
            if host.process is None:
                raise Violation("liveness", f"{host.name} has ended, though nothing is wrong")
            engine = host.process.engine
            if len(engine.state.proposals) or engine.reads._requested or engine.reads._confirmed:
                raise Violation("bounds", f"{host.name} still has pending requests")

    def _wait(self, what: str, limit_s: float, holds: Callable[[], bool]) -> None:
        world = self.world
        end_s = world.now + limit_s
        while not holds():
            if world.now >= end_s:
                raise Violation("liveness", f"no {what} within {limit_s:.1f} s: {self._describe()}")
            self._start_strangers()
            world.run_until(world.now + 0.25)

    def _start_strangers(self) -> None:
        """Start the members whose addition was committed, also if its response was lost: the quorum
        may need them."""
        known = self.cluster.all_hosts
        states = [host.process.machine for host in self.hosts if host.process is not None]
        for member in [member for machine in states for member in machine.members.all()]:
            if member.ID not in known:
                self.cluster.add_host(member.ID).start()

    def _have_leader(self) -> bool:
        leaders = {host.process.engine.state.leader_id if host.process else 0 for host in self.hosts}
        return len(leaders) == 1 and 0 not in leaders

    def _is_quiet(self) -> bool:
        ledger = self.invariants.ledger
        for host in self.hosts:
            process = host.process
            if process is None or process.machine.applied_index != len(ledger):
                return False
            if process.engine.state.is_leader and process.log.last_index() != len(ledger):
                return False
            machine = process.machine
            if any(member.ID not in self.cluster.all_hosts for member in machine.members.all()):
                return False
            if machine.compaction_pending or machine.leases.all() or machine.v2.next_expiry_ns:
                return False
            engine = process.engine
            if len(engine.state.proposals) or engine.reads._requested or engine.reads._confirmed:
                return False
            hub = process.engine.hub
            if hub._groups.lagging or any(stream.paused for stream in hub._streams.values()):
                return False
        return self._have_leader() and self.clients.are_quiet

    def _describe(self) -> str:
        parts = []
        for host in self.hosts:
            if host.process is None:
                parts.append(f"{host.name} is down")
            else:
                status, engine = host.process.node.status, host.process.engine
                parts.append(
                    f"{host.name} {status.role.value} term {status.term} leader {status.leader_id} "
                    f"last {status.last_index} commit {status.commit_index} applied {status.applied_index} "
                    f"waiting {len(engine.state.proposals)}+{len(engine.reads._requested)}"
                )
        clients = "quiet" if self.clients.are_quiet else "waiting"
        return f"{'; '.join(parts)}; ledger {len(self.invariants.ledger)}, clients {clients}"

    def is_void(self) -> bool:
        """Whether clients completed less than half of the calls that a cluster without faults would serve."""
        plan = self.plan
        expected = plan.clients * plan.safety_s / (plan.think_s + 0.05)
        return self.world.counts["operation succeeded"] < VOID_SHARE * expected


def plan_of(seed: int, *, liveness: bool) -> Plan:
    return draw_liveness_plan(seed) if liveness else draw_plan(seed)


def run_seed(seed: int, *, liveness: bool = False) -> Report:
    """Run one seed and check it."""
    plan = plan_of(seed, liveness=liveness)
    report = Report(seed)
    with (
        tempfile.TemporaryDirectory(prefix="etcd-py-sim-", dir=_fast_directory()) as folder,
        ExitStack() as stack,
    ):
        simulation = (LivenessRun if liveness else Simulation)(plan, Path(folder), stack)
        world = simulation.world
        try:
            simulation.run()
        except Violation as violation:
            report.check, report.failure = violation.check, str(violation)
        except Exception as error:  # an unexpected exception of the product's code is a failure of the run
            report.check = type(error).__name__
            report.failure = f"{type(error).__name__}: {error} ({_where(error)})"
        report.is_void = not report.failed and simulation.is_void()
        report.virtual_s, report.events, report.trace_hash = world.now, world.events, world.trace_hash
        report.counts = world.counts
        if report.failed:
            report.script = list(world.script())
    return report


def _where(error: BaseException) -> str:
    trace = error.__traceback__
    places = []
    while trace is not None:
        places.append(f"{Path(trace.tb_frame.f_code.co_filename).name}:{trace.tb_lineno}")
        trace = trace.tb_next
    return " ".join(places[-4:])


def _fast_directory() -> str | None:
    """A folder for the lock files, the only real files of the disks; in memory if possible."""
    return "/dev/shm" if Path("/dev/shm").is_dir() else None


def run_checked(seed: int, *, liveness: bool = False) -> Report:
    """Run a seed; one in twenty runs a second time, to check that both runs are equal."""
    report = run_seed(seed, liveness=liveness)
    if seed % TWICE_SHARE == 0 and not report.failed:
        again = run_seed(seed, liveness=liveness)
        report.counts["run twice"] += 1
        if again.trace_hash != report.trace_hash:
            report.check = "determinism"
            report.failure = f"seed {seed} gave traces {report.trace_hash:08x} and {again.trace_hash:08x}"
    return report


def run_many(seeds: Iterable[int], workers: int, *, liveness: bool = False) -> Iterable[Report]:
    """The reports of many seeds, in the order of the seeds."""
    run = partial(run_checked, liveness=liveness)
    if workers <= 1:
        yield from map(run, seeds)
        return
    with ProcessPoolExecutor(workers) as pool:
        try:
            yield from pool.map(run, seeds)
        finally:
            pool.shutdown(cancel_futures=True)


def show_failure(report: Report, *, liveness: bool = False) -> None:
    """Print the seed, the plan, the last events and the violated invariant."""
    print(f"\n# seed {report.seed}\n# {plan_of(report.seed, liveness=liveness).describe()}")
    for line in report.script:
        print(line)
    print(f"# seed {report.seed} failed: {report.failure}")
    print(f"# again: python -m tests.sim.run {report.seed}{' --liveness' if liveness else ''}", flush=True)


def parse_seeds(text: str) -> range:
    """Parse `7` or `1..200`. Raises ValueError."""
    first, separator, last = text.partition("..")
    return range(int(first), int(last) + 1) if separator else range(int(first), int(first) + 1)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="tests.sim.run", description="Simulate whole clusters from seeds.")
    parser.add_argument("seeds", type=parse_seeds, help="one seed, or FIRST..LAST")
    parser.add_argument("--workers", type=int, default=1, help="processes to share the seeds")
    parser.add_argument("--counts", action="store_true", help="print how often everything happened")
    parser.add_argument("--minutes", type=float, default=inf, help="begin no seed after so long")
    parser.add_argument("--v2", action="store_true", help="only the seeds with clients of the v2 API")
    parser.add_argument(
        "--liveness", action="store_true", help="a minority stays sick; the others must serve"
    )
    options = parser.parse_args(arguments)
    begun_s = time.monotonic()
    reports = []
    seeds = [seed for seed in options.seeds if not options.v2 or draw_plan(seed).has_v2]
    for report in run_many(seeds, options.workers, liveness=options.liveness):
        reports.append(report)
        if report.failed:
            show_failure(report, liveness=options.liveness)
        if time.monotonic() - begun_s >= 60 * options.minutes:
            break
    if len(reports) == 1 and not reports[0].failed:
        print(plan_of(reports[0].seed, liveness=options.liveness).describe())
        print(f"trace {reports[0].trace_hash:08x}, {reports[0].events} events")
    if options.counts or len(reports) == 1:
        for name, count in sorted(total(reports).items()):
            print(f"{count:9}  {name}")
    # Those selections have no locks.
    lacking = [] if options.v2 or options.liveness else shortcomings(reports)
    for shortcoming in lacking:
        print(shortcoming)
    print(summary(reports, time.monotonic() - begun_s), flush=True)
    return 1 if lacking or any(report.failed for report in reports) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
