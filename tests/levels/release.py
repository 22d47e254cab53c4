"""`make test-release`: python -m tests.levels.release [PART | PATTERN ...]

Runs the parts in release.toml, one after the other, and ends with a table of all of them. A part that has
passed on the same source is not run again, so an interrupted run goes on where it stopped. The exit status
is 0 if each part that was asked for has passed on this source.
"""

import fnmatch
import hashlib
import json
import os
import signal
import subprocess
import sys
import time
import tomllib
from dataclasses import asdict, dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PARTS = tomllib.loads(Path(__file__).with_name("release.toml").read_text())
LONGEST_MINUTES = 40


@dataclass(frozen=True)
class Result:
    """How a part has ended. source: a hash of the files that it has tested."""

    passed: bool
    minutes: float
    source: str


def hash_of_source(root):
    """A hash of the working tree, with its uncommitted changes and new files."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, check=True).stdout.split(b"\0")
    digest = hashlib.sha256()
    for name in sorted(names):
        if (path := root / os.fsdecode(name)).is_file():
            digest.update(name + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


class Run:
    """The parts of a working tree, with their logs and results in its folder build/release."""

    def __init__(self, root, parts):
        self._root, self._parts = root, parts
        self._folder = root / "build/release"
        self._source = hash_of_source(root)

    def result_of(self, part):
        path = self._folder / f"{part}.json"
        return Result(**json.loads(path.read_text())) if path.exists() else None

    def has_passed(self, part):
        result = self.result_of(part)
        return result is not None and result.passed and result.source == self._source

    def due(self, wanted):
        """The parts to run. After a change, those that had not passed before it come first."""

        def passed_earlier(part):
            return (result := self.result_of(part)) is not None and result.passed

        return sorted((part for part in wanted if not self.has_passed(part)), key=passed_earlier)

    def run(self, part):
        """Run a part, and record its result. An interrupted part keeps the result that it had."""
        self._folder.mkdir(parents=True, exist_ok=True)
        log = self._folder / f"{part}.log"
        print(f"test-release: {part}: {self._parts[part]} >{log.relative_to(self._root)}", flush=True)
        began_s = time.monotonic()
        with log.open("w") as output:
            status = call(self._parts[part], self._root, output)
        result = Result(status == 0, (time.monotonic() - began_s) / 60, self._source)
        written = self._folder / "result"
        written.write_text(json.dumps(asdict(result)))
        written.replace(self._folder / f"{part}.json")

    def table(self):
        width = max(map(len, ["part", *self._parts]))
        lines = [f"{'part':{width}}  minutes  result"]
        for part in self._parts:
            result = self.result_of(part)
            minutes = f"{result.minutes:.0f}" if result else ""
            lines.append(f"{part:{width}}  {minutes:>7}  {self._describe(result)}")
        return "\n".join(lines)

    def _describe(self, result):
        if result is None:
            return "not run"
        text = "passed" if result.passed else "FAILED"
        if result.source != self._source:
            text = f"not run on this source ({text} on another)"
        if result.minutes > LONGEST_MINUTES:
            text += f"; split it: it took more than {LONGEST_MINUTES} minutes"
        return text


def call(command, root, output):
    """Run a shell command, and return its status. After an interrupt it gets the time to stop its servers."""
    # PARTS on make's command line would reach `make test-compatibility` too.
    environment = {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "PARTS")}
    with subprocess.Popen(
        command,
        shell=True,
        cwd=root,
        env=environment | {"TEST_LEVEL": "release"},
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        process_group=0,
    ) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            os.killpg(process.pid, signal.SIGINT)
            process.wait()
            raise


def main(patterns, root=ROOT, parts=PARTS):
    if unknown := [pattern for pattern in patterns if not fnmatch.filter(parts, pattern)]:
        print(f'test-release: no part "{unknown[0]}"; expected one of {", ".join(parts)}', file=sys.stderr)
        return 2
    wanted = [part for part in parts if any(fnmatch.fnmatch(part, each) for each in patterns or ["*"])]
    run = Run(root, parts)
    try:
        for part in run.due(wanted):
            run.run(part)
    except KeyboardInterrupt:
        print("test-release: interrupted; the same command goes on from here", file=sys.stderr)
    print(run.table())
    return 0 if all(map(run.has_passed, wanted)) else 1


if __name__ == "__main__":
    # The parts have process groups of their own, and would outlive this process.
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
