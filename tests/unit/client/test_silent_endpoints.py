"""The order of endpoints after a member has fallen silent."""

from etcd_client.connection.endpoints import Endpoints


def test_a_silent_member_gets_no_call_during_an_election_nor_the_first_call_afterwards():
    now_s = 0.0
    endpoints = Endpoints(("a", "b", "c"), None, lambda: now_s)
    endpoints.avoid("a", "b")
    for without_leader, order in (("b", ("c", "b")), ("c", ("b", "c"))):
        endpoints.failed(without_leader, 1.0)
        assert endpoints.in_order(1.0) == order
    now_s += 60
    assert endpoints.in_order(1.0) == ("b", "c", "a")


def test_a_member_that_answers_again_replaces_the_next_silent_member():
    endpoints = Endpoints(("a", "b"), None, lambda: 0.0)
    endpoints.avoid("a", "b")
    endpoints.avoid("b", "a")
    assert endpoints.in_order(1.0) == ("a",)
