"""The names of a group's keys."""

import inspect

from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.paths import Paths


def test_the_keys_of_a_resource_include_each_kind_but_the_leased_status():
    paths, left_out = Paths("/_rollouts", "web"), []
    for name, method in inspect.getmembers(Paths, inspect.isfunction):
        parameters = list(inspect.signature(method).parameters)[1:]
        if parameters[:1] == ["resource"] and name != "of_resource":
            key = method(paths, "shop", *[1] * (len(parameters) - 1))
            if not any(in_subtree(key, top) for top in paths.of_resource("shop")):
                left_out.append(name)
    assert left_out == ["status"]
