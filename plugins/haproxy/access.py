"""What HAProxy connects to, binds and reads with a configuration. Changes nothing."""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from etcd_agent import Access, Use

from ..common import web_service
from . import check, references

_ADDRESS_AT = {"server": 2, "server-template": 3, "peer": 2, "mailer": 2, "dispatch": 1}
"""The position of the address in the lines that make HAProxy connect."""
_FILE_AFTER = {
    **dict.fromkeys(("crt", "crt-list"), "crt-base"),
    **dict.fromkeys(("ca-file", "ca-verify-file", "crl-file"), "ca-base"),
    **dict.fromkeys(("-f", "file", "lf-file", "lua-load", "ssl-dh-param-file"), ""),
}
"""The words that a file follows, and the setting that has the folder of a relative one."""
_MAP = re.compile(r"\bmap\w*\((/[^,)]+)")
_OTHER_FAMILY = re.compile(r"(fd|sockpair|abnsz?|rhttp)@")
_DATAGRAMS = re.compile(r"(quic|udp)[46]?@|dgram\+")


def accesses(conf: Sequence[str], files: Mapping[str, bytes], removed: Collection[str]) -> Iterator[Access]:
    """The ports and paths that HAProxy would use. ``files`` are future contents by destination."""
    staged = {os.path.realpath(dest): content for dest, content in files.items()}
    gone = set(map(os.path.realpath, removed))
    folders: dict[str, str] = {}
    for path in (each for entry in conf for each in check.expanded(entry, staged)):
        if os.path.realpath(path) in gone:
            continue
        yield Access(Use.READ, path)
        for number, line in enumerate(references.future_text(path, staged).split("\n"), start=1):
            words, where = references.words(line), f"{path}:{number}"
            if len(words) < 2:
                continue
            if words[0] in ("chroot", "crt-base", "ca-base"):
                folders[words[0]] = words[1]
            yield from _binds(words, where)
            yield from _connects(words, where, folders.get("chroot", ""))
            yield from _reads(words, where, folders)


def _binds(words: Sequence[str], where: str) -> Iterator[Access]:
    rest = words[1:] if words[0] == "stats" else words
    if len(rest) < 2 or rest[0] not in ("bind", "dgram-bind", "socket"):
        return
    for address in rest[1].split(","):
        if path := _socket(address):
            yield from web_service.path_access(Use.BIND_SOCKET, path, where)
        else:
            use = Use.BIND_UDP if rest[0] == "dgram-bind" or _DATAGRAMS.match(address) else Use.BIND
            yield from (Access(use, port, where) for port in _ports(address))


def _connects(words: Sequence[str], where: str, chroot: str) -> Iterator[Access]:
    """A server without a port gets that of the client, which HAProxy has bound."""
    position = _ADDRESS_AT.get(words[0], len(words))
    if position < len(words):
        if path := _socket(words[position]):
            yield from web_service.path_access(Use.CONNECT_SOCKET, chroot + path, where)
        elif not _DATAGRAMS.match(words[position]):
            yield from (Access(Use.CONNECT, port, where) for port in _ports(words[position]))
    if words[0] in ("server", "server-template", "default-server", "tcp-check", "http-check"):
        for option, value in itertools.pairwise(words):
            if option in ("port", "agent-port"):
                yield from (Access(Use.CONNECT, port, where) for port in web_service.ports(value))


def _reads(words: Sequence[str], where: str, folders: Mapping[str, str]) -> Iterator[Access]:
    paths = [
        os.path.join(folders.get(_FILE_AFTER[option], ""), value)
        for option, value in itertools.pairwise(words)
        if option in _FILE_AFTER
    ]
    paths += words[2:3] if words[0] == "errorfile" else ()
    paths += _MAP.findall(" ".join(words))
    for path in paths:
        names = sorted(os.listdir(path)) if os.path.isdir(path) and os.access(path, os.R_OK) else None
        for each in [path] if names is None else (os.path.join(path, name) for name in names):
            yield from web_service.path_access(Use.READ, each, where)


def _socket(address: str) -> str:
    path = re.sub(r"\A(unix|uxst)@", "", address)
    return path if path.startswith("/") else ""


def _ports(address: str) -> Sequence[int]:
    return web_service.ports(address) if ":" in address and not _OTHER_FAMILY.match(address) else ()
