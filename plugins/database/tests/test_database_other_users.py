"""pgbouncer's list of users, shared with those that the host has by itself."""

from tests.plugin_support import plugin_module

other_users = plugin_module("database.other_users")


def users(content):
    return [line for line in content.splitlines() if not line.startswith(b";")]


def test_a_user_of_the_host_outranks_the_keys():
    rendered = b'"ann" "of a key"\n"app" "1"\n'
    merged = other_users.merged(rendered, b'"ann" "hers"')
    assert users(merged) == [b'"app" "1"', b'"ann" "hers"']
    assert other_users.merged(rendered, merged) == merged
    assert users(other_users.merged(b"", merged)) == [b'"ann" "hers"']


def test_a_rollback_restores_only_the_users_of_the_agent():
    saved = other_users.merged(b'"app" "1"\n', b'"dismissed" "x"\n')
    present = other_users.merged(b'"app" "2"\n', b'"hired" "y"\n')
    assert users(other_users.restored(saved, present)) == [b'"app" "1"', b'"hired" "y"']
