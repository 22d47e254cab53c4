"""What a permit covers."""

from dataclasses import replace

from etcd_client._tools.deletion_permits import permits_for, permitted
from etcd_client.changeset import MAX_CHANGES, KeyChange, count_of
from etcd_client.types import KeyValue


def deletions(count):
    return [KeyChange(b"/app/%d" % number, None, 5) for number in range(count)]


def stored(changes, revision):
    return [
        KeyValue(each.key, each.value, create_revision=revision, mod_revision=revision, version=1)
        for each in permits_for(changes)
    ]


def test_a_permit_covers_older_values_of_its_own_keys():
    on_host = {"/app/0": 2, "/app/1": 5, "/app/2": 11, "/app/other": 2}
    assert permitted(stored(deletions(4), 10), on_host) == {"/app/0", "/app/1"}


def test_a_permit_covers_nothing_outside_its_folder():
    (permit,) = stored(deletions(4), 10)
    assert not permitted([replace(permit, key=permit.key.replace(b"/app/", b"/pay/"))], {"/app/0": 5})


def test_three_deletions_need_no_permit():
    assert not permits_for([*deletions(3), KeyChange(b"/app/new", b"")])


def test_permits_count_as_no_change_and_cover_any_number_of_keys():
    changes = deletions(MAX_CHANGES + 1)
    assert count_of([*permits_for(changes), *changes]) == len(changes)
    assert len(permitted(stored(changes, 10), {each.key.decode(): 5 for each in changes})) == len(changes)
