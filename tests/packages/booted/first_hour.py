"""Runs the commands of docs/tutorials/first-hour.md on booted machines, as they are printed."""

from __future__ import annotations

import doctest
import re
from concurrent.futures import ThreadPoolExecutor

from tests import markdown
from tests.packages.booted.computer import LONGEST_PAUSE_S, Computer
from tests.waiting import SCENARIO_S, wait_until


def with_test_repository(page: str) -> str:
    return page.replace("https://packages.example.com/etcd-py/rpm", "file:///srv/etcd-py")


PAGE = with_test_repository(markdown.read("docs/tutorials/first-hour.md"))
PLACES = {"On `m1`:": ("m1",), "On each host:": ("m1", "m2", "m3")}
_VARYING = re.compile(r"(?<=nginx #)\d+|m\d(?=: the change waits| rolled it back)")
"""In an output: the number of a rollout, and the host that was chosen as the canary."""


def prepare(computer: Computer) -> None:
    """Bring a machine of `site` to where the page begins."""
    computer.write("/srv/shell", "FOLDER=/srv\n")
    computer.shell("rm /etc/yum.repos.d/etcd-py.repo")
    if computer.name != "admin":
        computer.shell("systemctl start nginx firewalld")
        computer.wait_for("firewall-cmd --state")


def follow_blocks(site: dict[str, Computer], text: str) -> None:
    """Run each block of a part of the page on the machines that it names."""
    with ThreadPoolExecutor() as at_once:
        for block in markdown.blocks(text):
            for run in [at_once.submit(follow, site[name], block.text) for name in PLACES[block.before]]:
                run.result()


def follow(computer: Computer, text: str) -> None:
    """Run the commands of a block, as in one shell: its folder and variables are kept in a file.

    A command that is shown with its output can be repeated, and is until it prints this output.
    """
    for entry in re.split(r"^\$ ", text.replace("\\\n", " "), flags=re.MULTILINE)[1:]:
        command, _, expected = entry.partition("\n")
        script = f'set -e; . /srv/shell; cd "$FOLDER"; {command}'
        if expected:
            wait_for_output(computer, f"exec 2>&1; {script}", _VARYING.sub("...", expected))
        else:
            print(computer.shell(f'{script} || exit; export FOLDER="$PWD"; export -p >/srv/shell'))


def wait_for_output(computer: Computer, script: str, expected: str) -> None:
    def printed() -> str:
        return computer.run("sh", "-c", script).stdout

    wait_until(
        lambda: doctest.OutputChecker().check_output(expected, printed(), doctest.ELLIPSIS),
        lambda: f"{computer.name}: {script}\n{printed()}",
        SCENARIO_S,
        LONGEST_PAUSE_S,
    )
