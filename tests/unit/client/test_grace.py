"""When a reader believes that a registration is gone. The numbers are seconds."""

import math

import pytest

from etcd_client._discovery.grace import Grace


def reader(has_lease=True, **options):
    grace = Grace(**options)
    assert grace.accept_listing({"a": has_lease}, 0)
    return grace


def test_a_deregistration_is_immediate_while_the_store_answers():
    grace = reader()
    for now_s in range(2, 60, 2):
        grace.note_answer(now_s)
    assert not grace.is_cut_off(60)
    assert grace.accept_listing({}, 60)


def test_neither_a_batch_nor_a_late_answer_hides_an_outage():
    grace = reader()
    grace.note_changes({"b": True}, 3)
    grace.note_answer(5)
    assert grace.is_cut_off(5)


@pytest.mark.parametrize("has_lease", [True, False])
def test_the_wait_ends_when_the_key_is_back(has_lease):
    grace = reader()
    assert not grace.accept_listing({}, 30) and grace.is_waiting
    assert grace.accept_listing({"a": has_lease}, 31) and not grace.is_waiting
    assert grace.accept_listing({}, 32)


def test_the_wait_is_bounded():
    grace = reader()
    assert [grace.accept_listing({}, now_s) for now_s in range(30, 41)] == [False] * 10 + [True]


def test_keys_without_a_lease_are_not_awaited():
    assert reader(has_lease=False).accept_listing({}, 30)


def test_silence_counts_from_the_first_registration():
    grace = reader(has_lease=False)
    grace.note_changes({"b": True}, 100)
    assert not grace.is_cut_off(101) and grace.is_cut_off(105)


def test_a_reader_that_polls_waits_only_after_a_failure():
    grace = reader(max_silence_s=math.inf)
    assert not grace.is_cut_off(600)
    grace.note_failed_listing()
    assert not grace.accept_listing({}, 601)
