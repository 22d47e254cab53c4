"""docs/tutorials/ten-minutes.md and the README's first example are run line by line, behind firewalld."""

import pytest

from tests import markdown
from tests.packages.booted.first_hour import follow, prepare, with_test_repository
from tests.packages.booted.network import Network


@pytest.fixture(scope="module")
def network():
    network = Network(2)
    yield network
    network.take_down()


def test_one_machine_in_ten_minutes(make, network):
    m1 = make("m1", network.hosts[0])
    prepare(m1)
    for block in markdown.blocks(with_test_repository(markdown.read("docs/tutorials/ten-minutes.md"))):
        follow(m1, block.text)


def test_the_first_example_of_the_readme(make, network):
    computer = make("m2", network.hosts[1])
    computer.write("/srv/shell", "FOLDER=/srv\n")
    follow(computer, markdown.blocks(markdown.read("README.md"))[0].text)
