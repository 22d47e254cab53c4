"""The comparison of two outcomes objects to each kind of break, and the tables fit together."""

from dataclasses import replace

import pytest

from tests.ordinary.changes import CHANGES
from tests.ordinary.exceptions import EXCEPTIONS, KNOWN_BREAKS
from tests.ordinary.verdict import Exemption, File, Outcome, objections

FIRST, SECOND = File(b"1\n", "-rw-r-----", "0:0"), File(b"2\n", "-rw-r-----", "0:0")
BEFORE, AFTER, RELOADED = {"a": FIRST}, {"a": SECOND}, {"app was reloaded": FIRST._replace(content=b"")}
APPLIED, REFUSED = Outcome("0.9.0", 0, BEFORE, AFTER), Outcome("0.9.0", 3, BEFORE, BEFORE)
ROLLED_BACK = Outcome("0.9.0", 5, BEFORE, BEFORE)
GUARD = Exemption("a change", since="0.10.0", status=3, outage="an outage")


def judged(old: Outcome, new: Outcome, *, fails: bool = False, **known) -> str:
    return "\n".join(objections(old, replace(new, version="0.10.0"), fails=fails, **known))


def test_equal_outcomes_pass() -> None:
    assert not judged(APPLIED, APPLIED)
    assert not judged(ROLLED_BACK, ROLLED_BACK, fails=True)


@pytest.mark.parametrize(
    ("new", "objection"),
    [
        (REFUSED, "the newer release exits with 3 instead of 0"),
        (replace(APPLIED, status=1), "the newer release exits with 1 instead of 0"),
        (replace(APPLIED, after={"a": SECOND._replace(content=b"2\r\n")}), "a: other bytes"),
        (replace(APPLIED, after={"a": SECOND._replace(mode="-rw-------")}), "a: -rw------- 0:0 instead"),
        (replace(APPLIED, after={"a": SECOND._replace(owner="0:33")}), "a: -rw-r----- 0:33 instead"),
        (replace(APPLIED, after={}), "a: only with the older release"),
        (replace(APPLIED, after=AFTER | RELOADED), "app was reloaded: only with the newer release"),
    ],
)
def test_a_break_is_found(new: Outcome, objection: str) -> None:
    assert objection in judged(APPLIED, new)


def test_no_change_passes_emptily() -> None:
    assert "the older release exits with 3" in judged(REFUSED, REFUSED)
    only_reloaded = replace(APPLIED, after=BEFORE | RELOADED)
    assert "the older release has changed no file" in judged(only_reloaded, only_reloaded)
    assert "the older release exits with 0 instead of 5" in judged(APPLIED, APPLIED, fails=True)


def test_status_5_means_that_the_old_files_are_back() -> None:
    kept = replace(ROLLED_BACK, after=AFTER)
    assert "the old files are not back" in judged(ROLLED_BACK, kept, fails=True)
    assert "instead of 3" in judged(ROLLED_BACK, replace(kept, status=1), fails=True, exemption=GUARD)


def test_an_exception_must_occur_from_its_release_on() -> None:
    assert not judged(APPLIED, REFUSED, exemption=GUARD)
    assert not judged(replace(REFUSED, version=GUARD.since), REFUSED, exemption=GUARD)
    assert "no longer occurs" in judged(APPLIED, APPLIED, exemption=GUARD)
    assert "the older release exits with 3" in judged(REFUSED, REFUSED, exemption=GUARD)
    assert "the newer release exits with 3" in judged(
        APPLIED, REFUSED, exemption=replace(GUARD, since="1.0.0")
    )


def test_a_known_break_excuses_only_the_older_release() -> None:
    assert not judged(REFUSED, APPLIED, old_is_broken=True)
    assert "the newer release exits with 3" in judged(REFUSED, REFUSED, old_is_broken=True)
    assert "remove it from its known breaks" in judged(APPLIED, APPLIED, old_is_broken=True)


def test_each_exception_names_a_change_and_an_outage() -> None:
    named = {each.change for each in EXCEPTIONS}.union(*KNOWN_BREAKS.values())
    assert named <= CHANGES.keys()
    assert all(each.outage for each in EXCEPTIONS)
