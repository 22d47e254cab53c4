"""Ordinary events while the programs of both releases work with one rollout group."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.compatibility.ordinary.host import Host, succeeded
from tests.compatibility.ordinary.model import Leased
from tests.compatibility.ordinary.setups import NGINX, OWN_TEMPLATE, in_a_group, without_compare
from tests.servers import free_ports
from tests.waiting import WAIT_S, wait_until

WAIT = f"--wait --timeout {WAIT_S * 0.9:g}s"
"""It ends before the limit for a command, so a failure shows what etcd-pyctl has waited for."""


def has(host: Host, text: str) -> bool:
    """Whether a file of the host contains the text."""
    return any(host.filled(text).encode() in file.content for file in host.files().values())


@pytest.mark.parametrize("peer", ["<web3>", Leased("<web3>")], ids=["a plain key", "a leased key"])
def test_the_older_wait_ends_beside(peer, old, new, store, tmp_path, request) -> None:
    """A pipeline still has the older etcd-pyctl, and the agent is upgraded."""
    host = Host(tmp_path, in_a_group(OWN_TEMPLATE), store, request.getfixturevalue)
    store.clear()
    host.write({**host.setup.keys, "/servers/peer": peer})
    with host.installed(old), host.running_agent(new):
        wait_until(lambda: has(host, "<web3>"), "the first file")
        for ctl in (new, old):
            succeeded(host.ctl(ctl, f"rollout status web {WAIT}"))
        succeeded(host.ctl(old, f"put /app/port 9090 {WAIT}"))
        assert has(host, "port = 9090")


def test_going_back_keeps_a_value_undone(old, new, store, tmp_path, request) -> None:
    """A person has undone the server of one upstream, and a change of another has gone on.

    Then one host goes back. `downgrade` must name the held part, or the older agent must respect it.
    """

    def put(upstream: str, server: str, options: str = WAIT) -> None:
        succeeded(canary.ctl(new, f"put /nginx/upstreams/{upstream}/servers/a {server} {options}"))

    def hosts_with(text: str) -> list[str]:
        return [host.name for host in hosts if has(host, text)]

    undone, first, second, third = (f"127.0.0.1:{port}" for port in free_ports(4))
    # Without `compare`, the probe accepts a further server that does not run.
    setup = in_a_group(without_compare(NGINX))
    canary, other = hosts = [
        Host(tmp_path / name, setup, store, request.getfixturevalue, name) for name in "ab"
    ]
    store.clear()
    # Both hosts are on one machine, so they get only upstreams, and no site that would need a port.
    canary.write({f"/upstreams/{name}/servers/{n}": f"<web{n}>" for name in ("shop", "api") for n in (1, 2)})
    succeeded(canary.ctl(new, "group set web --canary a --on-failure undo"))
    with ExitStack() as stack:
        for host in hosts:
            stack.enter_context(host.installed(old))
        stack.enter_context(canary.running_agent(new))
        with other.running_agent(new):
            wait_until(lambda: len(hosts_with("<web1>")) == 2, "the first files")
            succeeded(canary.ctl(new, f"rollout status web {WAIT}"))
            put("shop", undone)
            succeeded(canary.ctl(new, "rollout undo web --no-keys --yes"))
            wait_until(lambda: not hosts_with(undone), "the undo")
            put("api", first)
            assert not hosts_with(undone)
            prepared = other.agent(new, f"downgrade {old.version} --yes")
            if "shop" in prepared.output:
                put("shop", "<web3>")
                prepared = other.agent(new, f"downgrade {old.version} --yes")
            succeeded(prepared)
        with other.running_agent(old):
            # The first change proves that the older agent is in the group. When the next one is complete,
            # so is any rollout that this agent has caused.
            put("api", second, options="")
            wait_until(lambda: other.name in hosts_with(second), "a change on the older host")
            put("api", third)
            assert not hosts_with(undone), (
                f"the undone value is back, though downgrade said: {prepared.output}"
            )
