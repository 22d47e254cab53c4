"""The row `merge` of `make bench-agent`: one changed file of a tree goes to three hosts, beside Ansible.

Both check with `nginx -t`, and reload with SIGHUP. The agent also rehearses the change, takes one host at a
time, and checks their health. Ansible changes all hosts at once, over its local connection instead of SSH.
"""

from __future__ import annotations

import json
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count

from benchmarks.agent_group import HOSTS, Group, run, write_site
from benchmarks.agent_probes import NGINX
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY

FILES = 200
_HOME = "{{ playbook_dir }}/{{ inventory_hostname }}"


def _play(ansible: str, group: Group, source: str) -> None:
    """Run a playbook that copies a file of the tree, or with "" the whole tree, and checks and reloads."""
    copy = {"src": f"{group.tree}/{source}", "dest": f"{_HOME}/out/{source}"}
    commands = {"check": f"{NGINX} -t -q -c {_HOME}/nginx.conf", "reload": f"kill -HUP $(cat {_HOME}/pid)"}
    play = {
        "hosts": "all",
        "connection": "local",
        "gather_facts": False,
        "vars": {"ansible_python_interpreter": sys.executable},
        "tasks": [{"ansible.builtin.copy": copy, "notify": list(commands)}],
        "handlers": [{"name": name, "ansible.builtin.shell": line} for name, line in commands.items()],
    }
    playbook, settings = group.folder / "play.yaml", group.folder / "ansible.cfg"
    playbook.write_text(json.dumps([play]))
    settings.write_text(f"[defaults]\nremote_tmp = {group.folder}/ansible\n[connection]\npipelining = true\n")
    command = [ansible, "--inventory", f"{','.join(HOSTS)},", str(playbook)]
    run(command, ANSIBLE_CONFIG=str(settings), ANSIBLE_HOME=f"{group.folder}/ansible")


def measure(group: Group, ansible: str | None, changes: int) -> Iterator[tuple[str, float]]:
    """Yield each way to deliver a change, and the median of the seconds that its command takes."""
    versions = count(1)

    def median_s(deliver: Callable[[], None], times: int) -> float:
        times_s = []
        for _ in range(times):
            path, begun_s = write_site(group.tree, 0, next(versions)), time.monotonic()
            deliver()
            times_s.append(time.monotonic() - begun_s)
            group.require_delivered(path)
        return statistics.median(times_s)

    with group.hosts(FILES, with_nginx=True):
        if ansible:
            changed = str(write_site(group.tree, 0, 0).relative_to(group.tree))
            yield "Ansible: copy of the tree, once", median_s(partial(_play, ansible, group, ""), 1)
            yield (
                "Ansible: copy of the changed file",
                median_s(partial(_play, ansible, group, changed), changes),
            )
        with group.agents():
            yield "apply --wait, without a bake time", median_s(partial(group.apply, "--wait"), changes)
            bake, reload_bake = f"{DEFAULT_POLICY.bake_s:g}s", f"{DEFAULT_POLICY.reload_bake_s:g}s"
            group.control("group", "set", group.name, "--bake", bake, "--reload-bake", reload_bake, "--yes")
            yield (
                "apply --wait, with the default bake time",
                median_s(partial(group.apply, "--wait"), changes),
            )
