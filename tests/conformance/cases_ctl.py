"""Commands that etcdctl and etcd-pyctl are given, with the oldest etcdctl whose output is that of 3.7.

`{lease}` is the ID of a lease with the key `leased`, `{endpoint}` the server's address.
"""

from __future__ import annotations

from typing import NamedTuple


class Case(NamedTuple):
    """since: etcdctl before this version prints something else. prepare: before each of the two runs."""

    command: str
    since: str = "3.4"
    stdin: str = ""
    prepare: str = ""


PREPARED = (
    "put a 1",
    "put a 2",
    "put ab <&>\u00e9\u2028",
    "put b three",
    "role add reader",
    "role grant-permission reader readwrite a",
    "role grant-permission reader read --prefix /app/",
    "role grant-permission reader write b c",
    "role grant-permission reader write --from-key x",
    "role add empty",
    "user add app:password",
    "user grant-role app reader",
)
"""Run once, by etcdctl."""

_TXN = 'mod("a") > "0"\nc("none") = "0"\n\nget a\nget "a" b\ndel none --prev-kv\n\nput a wrong\n\n'
FORMATS = ("simple", "json", "fields", "protobuf")

# Both run them one after the other, and the output is equal byte for byte, except for durations.
READS = (
    *(Case(f"get a -w {form}") for form in FORMATS),
    *(Case(f'get "" --prefix --sort-by VALUE --order descend -w {form}') for form in FORMATS),
    *(Case(f"get none -w {form}") for form in FORMATS),
    Case("get a --hex"),
    Case("get ab --hex -w json"),
    Case("get a --hex -w fields", since="3.6"),
    Case("get leased -w fields --hex", since="3.6"),
    Case("get leased -w fields"),
    Case("-w json get --hex=false a --prefix=true"),
    Case("get a -w=json"),
    Case("get a b --keys-only"),
    Case("get b --from-key --limit 1 -w json"),
    Case("get a --count-only -w fields --prefix", since="3.5"),
    Case("get a --print-value-only"),
    Case("get a --rev 2"),
    Case("get a --rev 99999"),
    Case('get ""'),
    Case("get"),
    Case("get a --consistency x"),
    Case("get a --consistency s"),
    Case("get a --order sideways"),
    Case("get a --print-value-only -w json"),
    Case("get a -w nonsense"),
    Case("put a v --lease zz"),
    Case("put a v --lease 77"),
    Case("put a"),
    Case("del none"),
    *(Case(f"del none -w {form} --prev-kv") for form in FORMATS),
    Case("del a b c"),
    Case("lease list"),
    Case("lease list -w json"),
    Case("lease list -w fields"),
    Case("lease list -w fields --hex", since="3.6"),
    Case("lease timetolive {lease}"),
    Case("lease timetolive {lease} --keys"),
    Case("lease timetolive {lease} --keys -w json"),
    Case("lease timetolive {lease} --keys -w fields"),
    Case("lease timetolive 77"),
    Case("lease timetolive 77 -w json"),
    Case("lease keep-alive --once {lease}"),
    Case("lease keep-alive --once {lease} -w json"),
    Case("lease keep-alive --once {lease} -w fields"),
    Case("lease keep-alive --once 77"),
    Case("lease revoke 77"),
    Case("lease revoke"),
    Case("lease grant many"),
    Case("member list"),
    Case("member list -w json"),
    Case("member list -w json --hex", since="3.6"),
    Case("member list -w fields", since="3.6"),
    Case("member list -w protobuf"),
    Case("member list -w table", since="3.7"),
    Case("member li"),
    Case("member add"),
    Case("member add x http://127.0.0.1:9"),
    Case("member remove 77"),
    Case("member remove zz"),
    Case("member update 77 --peer-urls http://127.0.0.1:9"),
    Case("member promote 77"),
    Case("move-leader 77"),
    Case("move-leader"),
    Case("endpoint status", since="3.7"),
    *(Case(f"endpoint status -w {form}", since="3.7") for form in ("json", "fields", "table")),
    Case("endpoint status --cluster", since="3.7"),
    Case("endpoint health", since="3.5"),
    Case("endpoint health -w json"),
    Case("endpoint health -w fields"),
    Case("endpoint health --cluster", since="3.5"),
    Case("endpoint hashkv", since="3.6"),
    Case("endpoint hashkv -w json", since="3.6"),
    Case("endpoint hashkv -w fields", since="3.6"),
    Case("endpoint hashkv --rev 3 -w json", since="3.6"),
    Case("alarm list"),
    Case("alarm list -w json"),
    Case("alarm list -w fields", since="3.5"),
    Case("alarm list -w table"),
    Case("alarm disarm"),
    Case("compaction 99999"),
    Case("compaction many"),
    Case("compaction"),
    Case("defrag", since="3.6"),
    Case("auth status", since="3.5"),
    Case("auth status -w json", since="3.5"),
    Case("role list"),
    Case("role list -w json"),
    Case("role list -w fields"),
    Case("role get reader"),
    Case("role get reader -w json"),
    Case("role get reader -w fields"),
    Case("role get none"),
    Case("role add reader"),
    Case("role grant-permission reader what a"),
    Case("role revoke-permission reader none"),
    Case("user list"),
    Case("user list -w json"),
    Case("user get app"),
    Case("user get app --detail"),
    Case("user get app -w json"),
    Case("user add app:password"),
    Case("user revoke-role app empty"),
    Case("user passwd app --interactive=false", stdin="password\n"),
    Case("user passwd app --interactive=false -w json", stdin="password\n"),
    Case("get a --frobnicate", since="3.6"),
    *(Case(f"txn -w {form}", stdin=_TXN, since="3.5") for form in FORMATS),
    Case("txn -i", stdin=_TXN),
    Case("txn --hex", stdin=_TXN),
    Case("txn", stdin='value("a") = "1"\nver("a") < "9"\n\n\nget a --keys-only\n\n'),
    Case("txn", stdin='value("a") = "\\x32"\n\ndel none --prefix\n\n\n'),
    Case("txn", stdin="rubbish\n\n\n\n"),
    Case("txn", stdin='mod("a") > "many"\n\n\n\n'),
    Case("txn", stdin='size("a") > "1"\n\n\n\n'),
    Case("txn", stdin="\nfrob a\n\n\n"),
    Case("txn", stdin="\nget a"),
    Case("watch none -- "),
    Case("watch"),
    Case("frobnicate"),
)

# Each program runs them after the same preparation; revisions and IDs of leases are left out.
WRITES = (
    *(Case(f"put w new --prev-kv -w {form}", prepare="put w old") for form in ("simple", "json", "fields")),
    Case("put w --ignore-value --lease 0", prepare="put w old"),
    Case("put w", stdin="from standard input", prepare="put w old"),
    Case("put -- w -5", prepare="put w old"),
    *(Case(f"del w --prev-kv -w {form}", prepare="put w old") for form in ("simple", "json", "fields")),
    Case("del w --prefix", prepare="put w1 old"),
    Case("del w w9 --range", since="3.6", prepare="put w1 old"),
    *(Case(f"lease grant 100 -w {form}") for form in ("simple", "json", "fields")),
    Case("watch a --rev 1", prepare="compaction 3"),
    Case("role add new", prepare="role delete new"),
    Case("role add new -w json", prepare="role delete new"),
    Case("role delete new", prepare="role add new"),
    Case("role grant-permission empty read a", prepare="role revoke-permission empty a"),
    Case("role revoke-permission empty a", prepare="role grant-permission empty read a"),
    Case("role revoke-permission empty a c", prepare="role grant-permission empty read a c"),
    Case("role revoke-permission empty --prefix a", prepare="role grant-permission empty read --prefix a"),
    Case("user add new:password", prepare="user delete new"),
    Case("user add new --no-password -w json", prepare="user delete new"),
    Case("user delete new", prepare="user add new:password"),
    Case("user grant-role app empty", prepare="user revoke-role app empty"),
    Case("user revoke-role app empty", prepare="user grant-role app empty"),
)


# With a real server. test_formats.py compares these, too, with fixed responses.
_NOT_COMPARABLE = {
    # The widths of the columns follow a duration; the bytes have a revision.
    "endpoint health -w table",
    *(f"{command} -w protobuf" for command in ("put w new", "del w")),
    # etcdctl prints only the header of these responses.
    *(
        f"lease {command} -w protobuf"
        for command in ("grant 100", "list", "timetolive {lease} --keys", "keep-alive --once {lease}")
    ),
}


def _in_every_format(known: tuple[Case, ...], *cases: Case) -> tuple[Case, ...]:
    """Those that are not known yet; only for etcdctl 3.7, as the output has changed with each version."""
    commands = {case.command for case in known} | _NOT_COMPARABLE
    found = [
        case._replace(command=f"{case.command} -w {form}", since="3.7")
        for case in cases
        for form in (*FORMATS, "table")
    ]
    return tuple(case for case in found if case.command not in commands)


READS += _in_every_format(
    READS,
    *map(Case, (
        "get a", "get a --prefix --stream", "del none", "lease list", "lease timetolive {lease} --keys",
        "lease keep-alive --once {lease}", "member list", "endpoint status", "endpoint health",
        "endpoint hashkv", "alarm list", "alarm disarm", "defrag", "auth status", "auth disable", "role list",
        "role get reader", "user list", "user get app",
    )),
    Case("txn", stdin=_TXN),
    Case("user passwd app --interactive=false", stdin="password\n"),
)  # fmt: skip
WRITES += _in_every_format(
    WRITES,
    Case("put w new", prepare="put w old"),
    Case("del w", prepare="put w old"),
    Case("lease grant 100"),
    Case("role add new", prepare="role delete new"),
    Case("role delete new", prepare="role add new"),
    Case("role grant-permission empty read a", prepare="role revoke-permission empty a"),
    Case("role revoke-permission empty a", prepare="role grant-permission empty read a"),
    Case("user add new:password", prepare="user delete new"),
    Case("user delete new", prepare="user add new:password"),
    Case("user grant-role app empty", prepare="user revoke-role app empty"),
    Case("user revoke-role app empty", prepare="user grant-role app empty"),
)
