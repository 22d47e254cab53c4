"""systemd hears READY=1 only from a member that serves."""

from __future__ import annotations

import signal

from tests.live import systemd_socket
from tests.live_cluster import LiveCluster
from tests.waiting import wait_until


def test_a_reload_does_not_end_the_wait_for_a_quorum(tmp_path):
    log = tmp_path / "first.log"
    with (
        systemd_socket(tmp_path) as (address, received),
        LiveCluster(tmp_path, 2, environments={0: {"NOTIFY_SOCKET": address}}) as cluster,
    ):

        def told():
            return "\n".join(message for _, message in list(received))

        first = cluster.members[0]
        first.add_flags("--log-outputs", str(log))
        first.launch()
        wait_until(lambda: "waiting for quorum" in told(), "the status")
        log.unlink()
        first.signal(signal.SIGHUP)
        wait_until(log.exists, "the reload")
        first.signal(signal.SIGTERM)
        wait_until(lambda: "STOPPING=1" in told(), "the stop")
        assert "READY=1" not in told()
        assert "RELOADING=1" not in told()
