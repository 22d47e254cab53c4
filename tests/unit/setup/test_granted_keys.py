"""What `invite` and `grant` permit for a prefix."""

import pytest

from etcd_client.admin.permissions import Permission, Span
from etcd_ctl.setup import permissions

ASKED = {
    "person reads": ("read", lambda prefix: permissions.of_operator([prefix], [], [], plans=False)),
    "person writes": ("readwrite", lambda prefix: permissions.of_operator([], [prefix], [], plans=False)),
    "group writes": ("readwrite", lambda prefix: permissions.of_group("web", [], [prefix])),
}


@pytest.mark.parametrize("case", ASKED)
@pytest.mark.parametrize("prefix", ["/motd", "/motd/"])
def test_a_prefix_without_a_final_slash_includes_its_key(case, prefix):
    kind, granted = ASKED[case]
    assert Permission(kind, Span(b"/motd/", b"/motd0")) in granted(prefix)
    assert (Permission(kind, Span(b"/motd")) in granted(prefix)) == (prefix == "/motd")
