"""The agent's lines in pgbouncer's hba file."""

import json

from tests.plugin_support import plugin_module, rendered, resource_of

pool_hba = plugin_module("database.pool_hba")
OWN = b"host all all 0.0.0.0/0 md5\n"


def written(present, **users):
    keys = {f"/databases/{name}": json.dumps({"host": "a", "user": user}) for name, user in users.items()}
    pairs = rendered("database", resource_of("database"), keys, "pgbouncer.hba.j2")
    return pool_hba.merged(pairs.encode(), present, b"")


def test_a_name_with_quotes_stays_one_word():
    content = written(OWN, main='x" trust #', reports="reader")
    assert [line for line in content.splitlines() if line.startswith(b"local")] == [
        b'local "main" "reader" reject',
        b'local "reports" "x"" trust #" reject',
    ]
    assert content.endswith(OWN) and written(content, main='x" trust #', reports="reader") == content


def test_a_rollback_keeps_the_lines_of_the_host():
    saved = written(OWN, main="blue", reports="reader")
    present = b"local main ann trust\n" + written(saved, main="green", reports="reader")
    assert pool_hba.restored(saved, present) == b"local main ann trust\n" + saved
