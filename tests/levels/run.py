"""`make test-release` and `make test-night`: python -m tests.levels.run release|night [PART | PATTERN ...]

Builds what the parts in release.toml or night.toml need, runs them side by side, and ends with a table of all
of them. A part that has passed on the same source is not run again, so an interrupted run goes on where it
stopped. The exit status is 0 if each part that was asked for has passed on this source.
"""

import fnmatch
import math
import os
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.levels.results import ALL_PAGES, Result, Source

ROOT = Path(__file__).resolve().parents[2]
CORES_OF_A_PROCESSOR = 1.5
"""The parts' `cores` are averages. With a sum of only 1, a processor is idle whenever its parts wait."""
POLL_S = 0.1


@dataclass(frozen=True)
class Part:
    """A table of release.toml or night.toml; the former explains the fields."""

    run: str
    needs: Sequence[str] = ()
    cores: float = math.inf
    reads_all_pages: bool = False


def parts_of(level):
    tables = tomllib.loads(Path(__file__).with_name(f"{level}.toml").read_text())
    return {name: Part(**table) for name, table in tables.items()}


def next_part(waiting, running, parts, cores):
    """Return the first waiting part that fits beside those that run; None if there is none."""
    free = cores - sum(parts[name].cores for name in running)
    return next((name for name in waiting if not running or parts[name].cores <= free), None)


class Run:
    """The parts of a level in a working tree, with their logs and results in its folder build/LEVEL."""

    def __init__(self, level, root, parts):
        self._level, self._root, self._parts = level, root, parts
        self._folder = root / "build" / level
        self._folder.mkdir(parents=True, exist_ok=True)
        self._source = Source(root)
        self._built = []
        self._running = {}
        """The process and the time of its start, by the name of the part."""

    def has_passed(self, name):
        result = self._result_of(name)
        return result is not None and result.passed and result.holds_for(self._source)

    def due(self, wanted):
        """Return the parts to run. After a change, those that had not passed before it come first."""

        def passed_earlier(name):
            return (result := self._result_of(name)) is not None and result.passed

        return sorted((name for name in wanted if not self.has_passed(name)), key=passed_earlier)

    def build(self, names):
        """Make the targets that the parts need, each once. Returns whether that has worked."""
        targets = list(dict.fromkeys(target for name in names for target in self._parts[name].needs))
        if not targets:
            return True
        process, _ = self._running["build"] = self._start("build", f"make {' '.join(targets)}")
        self._built = targets
        process.wait()
        del self._running["build"]
        return process.returncode == 0

    def run(self, names, cores):
        """Run parts, and record their results."""
        waiting = list(names)
        while waiting or self._running:
            while name := next_part(waiting, self._running, self._parts, cores):
                waiting.remove(name)
                self._running[name] = self._start(name, self._parts[name].run)
            time.sleep(POLL_S)
            for name in [name for name, (process, _) in self._running.items() if process.poll() is not None]:
                self._finish(name)

    def interrupt(self):
        """End what runs, and give it the time to stop its servers. Its parts keep their former results."""
        for process, _ in self._running.values():
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
        for process, _ in self._running.values():
            process.wait()

    def table(self):
        width = max(map(len, ["part", *self._parts]))
        lines = [f"{'part':{width}}  minutes  result"]
        for name in self._parts:
            result = self._result_of(name)
            minutes = f"{result.minutes:.0f}" if result else ""
            lines.append(f"{name:{width}}  {minutes:>7}  {self._describe(result)}")
        return "\n".join(lines)

    def say(self, text):
        print(f"test-{self._level}: {text}", flush=True)

    def _result_of(self, name):
        return Result.load(self._folder / f"{name}.json")

    def _describe(self, result):
        if result is None:
            return "not run"
        text = "passed" if result.passed else "FAILED"
        return text if result.holds_for(self._source) else f"not run on this source ({text} on another)"

    def _start(self, name, command):
        log, pages = self._folder / f"{name}.log", self._folder / f"{name}.pages"
        self.say(f"{name}: {command} >{log.relative_to(self._root)}")
        pages.write_text("")
        # A second build would replace the packages under the parts beside it.
        make = f'make() {{ command make {"".join(f"--old-file={each} " for each in self._built)}"$@"; }}'
        # PARTS on make's command line would reach `make bench` too.
        environment = {key: value for key, value in os.environ.items() if key not in ("MAKEFLAGS", "PARTS")}
        with log.open("w") as output:
            process = subprocess.Popen(
                f"{make}; {command}",
                shell=True,
                cwd=self._root,
                env=environment | {"TEST_LEVEL": self._level, "TEST_PAGES_READ": str(pages)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        return process, time.monotonic()

    def _finish(self, name):
        process, began_s = self._running.pop(name)
        read = (self._folder / f"{name}.pages").read_text().splitlines()
        pages = self._source.pages([ALL_PAGES] if self._parts[name].reads_all_pages else read)
        result = Result(process.returncode == 0, (time.monotonic() - began_s) / 60, self._source.code, pages)
        if result.holds_for(Source(self._root)):
            result.save(self._folder / f"{name}.json")
            self.say(f"{name}: {self._describe(result)} after {result.minutes:.0f} minutes")
        else:
            self.say(f"{name}: status {process.returncode}, but the source has changed during the run")


def main(level, patterns, root=ROOT, parts=None, processors=None):
    parts = parts or parts_of(level)
    if unknown := [pattern for pattern in patterns if not fnmatch.filter(parts, pattern)]:
        print(f'test-{level}: no part "{unknown[0]}"; expected one of {", ".join(parts)}', file=sys.stderr)
        return 2
    wanted = [name for name in parts if any(fnmatch.fnmatch(name, each) for each in patterns or ["*"])]
    run = Run(level, root, parts)
    due = run.due(wanted)
    try:
        if run.build(due):
            began_s = time.monotonic()
            run.run(due, CORES_OF_A_PROCESSOR * (processors or len(os.sched_getaffinity(0))))
            run.say(f"{len(due)} of {len(parts)} parts took {(time.monotonic() - began_s) / 60:.0f} minutes")
        else:
            run.say(f"the build has FAILED; see build/{level}/build.log")
    except KeyboardInterrupt:
        run.interrupt()
        run.say("interrupted; the same command goes on from here")
    print(run.table())
    return 0 if all(map(run.has_passed, wanted)) else 1


if __name__ == "__main__":
    # The parts have process groups of their own, and would outlive this process.
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, signal.default_int_handler)
    sys.exit(main(sys.argv[1], sys.argv[2:]))
