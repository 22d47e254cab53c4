"""What earlier releases have left in held.json stays stopped."""

import json

import pytest

from tests.properties.lone_stops import KEYS, LoneHost

PATH = "/state/resources/app/held.json"


def as_format_2(content):
    (part,) = content["parts"]
    (write,) = content["writes"]
    values = {f"{write['revision']} {key}": digest for key, digest in content["digests"].items()}
    return {"parts": [part | {"changes": [write], "along": "with the next write"}], "values": values}


def as_format_1(content):
    return {"holds": [{"report": as_format_2(content)["parts"][0]}]}


@pytest.mark.parametrize("earlier", [as_format_1, as_format_2])
def test_a_stop_of_an_earlier_release_lasts_until_its_correction(earlier):
    host = LoneHost()
    value = host.write({KEYS[0]: "bad"})[KEYS[0]]
    content = earlier(json.loads(host.files.files[PATH].content))
    host.files.write_private(PATH, json.dumps(content).encode())
    host.restart()
    host.put_all_again()
    assert host.write({KEYS[1]: "good"}).items() <= host.running.items() and host.run() == 5
    assert sum(value in values.values() for values in host.loads) == 1
    assert host.write({KEYS[0]: "good"}).items() <= host.running.items() and host.run() == 0
    assert PATH not in host.files.files
