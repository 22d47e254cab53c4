"""The gRPC proxy in front of three members, of which one has a full disk, or hangs."""

import pytest

from etcd_client import Client
from etcd_client.errors import NoSpace
from tests.integration.doctor_support import Patient
from tests.limits import STEADY
from tests.proxies import Proxy
from tests.waiting import wait_until


def is_full(member):
    return (status := member.status()) and any("no space" in each for each in status.errors)


def test_calls_avoid_the_sick_member(tmp_path):
    with Patient(tmp_path, 3, *STEADY) as cluster:
        cluster.start()
        leader, (sick, other) = cluster.leader(), cluster.followers()
        with (
            Proxy("grpc-proxy", tmp_path, "--endpoints", cluster.addresses) as proxy,
            Client(proxy.url) as client,
        ):

            def write_at_each_member():
                for number in range(6):
                    client.put("/key", str(number))

            write_at_each_member()
            with cluster.fault(sick, "full"):
                wait_until(lambda: is_full(sick), "the full disk")
                write_at_each_member()
                with cluster.fault(leader, "full"), cluster.fault(other, "full"):
                    wait_until(lambda: is_full(leader) and is_full(other), "three full disks")
                    with pytest.raises(NoSpace):
                        client.put("/key", "refused")
            wait_until(lambda: not any(map(is_full, cluster.members)), "room")

            with cluster.fault(sick, "hanging"):
                with Client(leader.url) as direct:
                    direct.put("/key", "something for the disk")
                wait_until(lambda: "a member fails its health check" in proxy.log(), "the proxy's warning")
                write_at_each_member()
