"""The part of a prefix that the user may read, for commands that show what they can."""

from __future__ import annotations

from contextlib import suppress

from etcd_client.admin.permissions import Span, readable
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.errors import Compacted, PermissionDenied
from etcd_client.ops import prefix_of
from etcd_common.display.streams import echo
from etcd_ctl.settings import Settings


def readable_spans(settings: Settings, client: Client, prefix: str) -> list[Span]:
    """Raises PermissionDenied if there is none."""
    wanted = Span(*prefix_of(prefix))
    try:
        with suppress(Compacted):  # revision 1 has no keys to count, and permissions are checked first
            client.range(wanted.key, wanted.range_end, limit=1, keys_only=True, revision=1)
    except PermissionDenied:
        name, users = settings.user_name(), Users(client)
        roles = users.roles_of(name) if name else ()
        spans = readable((each for role in roles for each in users.permissions_of(role)), wanted)
        if not spans:
            raise
        echo(f"Only what {name} may read: {', '.join(map(str, spans))}", err=True)
        return spans
    return [wanted]
