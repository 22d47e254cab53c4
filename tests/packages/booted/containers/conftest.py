"""Machines with real podman. m1 is the store, and each host has a database and two web servers."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.packages.booted.containers.hosts import prepare
from tests.packages.booted.deployments.deployment import MACHINES, Deployment, at_once
from tests.packages.booted.network import Network
from tests.waiting import SCENARIO_S


@pytest.fixture(scope="module")
def deployment(request, make, base, disks):
    """The module's HOSTS, in the group "web"."""
    layer = disks / "containers"
    script = Path(__file__).with_name("make_layer.sh")
    subprocess.run([script, base, layer, sys.executable], check=True, timeout=SCENARIO_S)
    network = Network(len(MACHINES))
    try:
        deployment = Deployment(make, network, layer)
        deployment.hosts = request.module.HOSTS
        at_once(prepare, [deployment.boot(name) for name in deployment.hosts])
        deployment.site["m1"].shell("yum -y install etcd-py && etcd-py setup --address 10.0.0.1 --yes")
        for name, computer in deployment.site.items():
            invite = f"invite agent {name} --group web --read /nginx/ --read /app/ --read /site/"
            computer.write("/srv/invitation", deployment.ctl(invite))
            computer.shell("etcd-py-agent join /srv/invitation")
        deployment.ctl("group set web --bake 3s")
        yield deployment
    finally:
        network.take_down()
