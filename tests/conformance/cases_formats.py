"""Every command of etcdctl and etcdutl 3.7.1, to be run in every format, and what is not compared.

`{folder}` is a new folder with the file `snapshot`, and with `data`, which the same program has restored.
"""

from __future__ import annotations

from typing import NamedTuple

FORMATS = ("simple", "json", "fields", "protobuf", "table")


class Command(NamedTuple):
    """line: with the name of the real program. interrupted: it gets SIGINT after its first output."""

    line: str
    stdin: str = ""
    interrupted: bool = False


_ETCDCTL = (
    "alarm disarm", "alarm list", "auth disable", "auth enable", "auth status", "check datascale --load x",
    "check perf --load x", "compaction 3", "completion bash", "defrag", "del a --prev-kv", "downgrade cancel",
    "downgrade enable 3.6", "downgrade validate 3.6", "endpoint hashkv", "endpoint health", "endpoint status",
    "get a", "get a --prefix --stream", "help", "lease grant 600", "lease keep-alive --once 77", "lease list",
    "lease revoke 77", "lease timetolive 77 --keys", "lock held printenv ETCD_LOCK_KEY ETCD_LOCK_REV",
    "make-mirror", "member add m2 --learner --peer-urls http://m2:2380,http://m2:7001",
    "member add m2 --peer-urls http://m2:2380 --hex", "member list", "member list --hex",
    "member promote b2", "member promote b2 --hex", "member remove b2", "member remove b2 --hex",
    "member update b2 --peer-urls http://m2:2380", "member update b2 --peer-urls http://m2:2380 --hex",
    "move-leader b2", "options", "put a new --prev-kv", "role add reader", "role delete reader",
    "role get reader", "role grant-permission reader read a", "role list", "role revoke-permission reader a",
    "snapshot save {folder}/saved", "user add app:password", "user delete app", "user get app",
    "user grant-role app reader", "user list", "user revoke-role app reader", "version",
    "watch a --rev 8 --prev-kv -- false", "watch a --rev 8 --prev-kv --hex -- false", "watch gone --rev 1",
)  # fmt: skip
_ETCDUTL = (
    "completion bash", "defrag --data-dir {folder}/data", "hashkv {folder}/snapshot", "help",
    "migrate --data-dir {folder}/data --target-version 3.7", "snapshot status {folder}/snapshot",
    "snapshot restore {folder}/snapshot --data-dir {folder}/new", "version",
)  # fmt: skip
COMMANDS = (
    *(Command(f"etcdctl {line}") for line in _ETCDCTL),
    Command("etcdctl txn", stdin="\nput a new\nget held/77\n\n\n"),
    Command("etcdctl user passwd app --interactive=false", stdin="password\n"),
    Command("etcdctl lock held", interrupted=True),
    Command("etcdctl elect held me", interrupted=True),
    Command("etcdctl elect --listen held", interrupted=True),
    *(Command(f"etcdutl {line}") for line in _ETCDUTL),
)

OWN_TEXT = {"completion", "help", "options"}
"""These describe the program itself, which has more commands. Only the exit status is compared."""

# `check perf` always writes for 60 s, `check datascale` writes 10,000 keys or more, and both print what they
# measure. `make-mirror` prints its first line after 30 s. None of them looks at the format. So the table has
# only a command line of each that is refused.

ONLY_THE_HEADER = {"lease grant", "lease keep-alive", "lease list", "lease timetolive"}
"""With `-w protobuf` etcdctl prints a ResponseHeader without the lease, because the structures of its client
embed that message. etcd-pyctl prints the whole response, and its header is compared."""
