"""The diff of a masked password file counts the users that it loses."""

from __future__ import annotations

import pytest

from etcd_client._tools.secrets import Secrets
from etcd_client.changeset import KeyChange
from etcd_ctl.data.value_diff import difference
from etcd_ctl.data.whole_files import file_diff

ANN, BOB, EVE = b"ann:$apr1$salt$first\n", b"bob:{SHA}second=\r\n", b"eve:abJnggxhB/yWI\n"


@pytest.mark.parametrize(
    ("old", "new", "note"),
    [
        (ANN + BOB, EVE, "removes 2 of its 2 users"),
        (b"# staff\n" + ANN + BOB + EVE, ANN + b"#" + BOB + EVE, "removes 1 of its 3 users"),
        (ANN + b"\n" * 200_000 + b"bob smith:{SHA}second\n", EVE, "removes 2 of its 2 users"),
        (ANN, EVE, "removes its only user"),
        (ANN, ANN + BOB, ""),
        (ANN + BOB, BOB + b"ann:$6$new$third\n", ""),
        (b"user:first\n", b"name:second\n", ""),
    ],
    ids=range(7),
)
def test_removed_users_are_counted(old: bytes, new: bytes, note: str) -> None:
    key, secrets = b"/edge/htpasswd", Secrets(masks_undeclared=True)
    for lines in (
        file_diff(KeyChange(key=key, value=new, old_value=old), secrets, shows_private_keys=False),
        difference(key, (old, new), ("old", "new"), secrets),
    ):
        text = "\n".join(lines)
        assert "a secret has changed" in text and note in text and ("removes" in text) is bool(note)
        assert not any(word in text for word in ("ann", "bob", "first", "second", "abJn"))


def test_the_hashes_of_a_password_file_are_masked_whatever_its_name() -> None:
    content = ANN + BOB + b"#ivy:{PLAIN}third\nport:{number}\nurl: http://a/$b$c\n"
    shown = Secrets(masks_undeclared=True).masked(b"/edge/staff.users", content)
    assert shown == b"ann:***\nbob:***\r\n#ivy:***\nport:{number}\nurl: http://a/$b$c\n"


def test_a_name_with_a_space_is_a_user_only_in_a_password_file() -> None:
    secrets, directive = Secrets(masks_undeclared=True), b"proxy_cache_key $scheme:$host$uri;\n"
    assert secrets.masked(b"/edge/staff", ANN + b"bob smith:{SHA}second\n") == b"ann:***\nbob smith:***\n"
    assert secrets.masked(b"/edge/cache.conf", directive) == directive
