"""The judge of real deployments, in which programs write the keys.

Each test file is a deployment on a first hour's cluster of its own, and each test is an event that can run
alone. A further program is installed by make_layer.sh, and its traffic goes into `programs`.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.packages.booted.deployments.deployment import MACHINES, MEMBERS, Deployment, at_once
from tests.packages.booted.first_hour import PAGE, follow_blocks, prepare
from tests.packages.booted.network import Network
from tests.waiting import SCENARIO_S


@pytest.fixture(scope="module")
def layer(base, disks):
    layer = disks / "deployments"
    script = Path(__file__).with_name("make_layer.sh")
    subprocess.run([script, base, layer, sys.executable], check=True, timeout=SCENARIO_S)
    return layer


@pytest.fixture(scope="module")
def deployment(make, layer):
    """The first hour up to Prometheus, which would only take the processor from the others."""
    network = Network(len(MACHINES))
    try:
        deployment = Deployment(make, network, layer)
        at_once(prepare, [deployment.boot(name) for name in MEMBERS])
        follow_blocks(deployment.site, PAGE[: PAGE.index("## 5. Set up Prometheus")])
        yield deployment
    finally:
        network.take_down()


@pytest.fixture(autouse=True)
def figures(deployment, request, capsys):
    """Print the figures of each event, also if it fails."""
    yield
    with capsys.disabled():
        print(f"\n{request.node.name}", *deployment.figures, sep="\n    ", flush=True)
    deployment.figures.clear()
