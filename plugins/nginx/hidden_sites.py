"""Finds the sites whose requests nginx would give to another site on the same address. Pure.

nginx accepts such files. It takes the first site that has the name, and else the address's default site.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ..common.directives import Values

_NO_NAME = "_"


def causes(sites: Mapping[str, Values], wanted: set[str]) -> Iterator[str]:
    """Yield a message for each of the ``wanted`` sites whose requests nginx would give to another site.

    That happens if both have the same address and server name. ``sites`` has all sites by key, in the order
    of the file.
    """
    owners: dict[tuple[str, str], str] = {}
    for key in sorted(sites, key=lambda key: not sites[key].get("default")):
        for address in _addresses(sites[key]):
            owners.setdefault((address, _NO_NAME), key)
    for key, values in sites.items():
        names = list(map(str.lower, values["server_name"]))
        for address, name in ((address, name) for address in _addresses(values) for name in names):
            if (owner := owners.setdefault((address, name), key)) == key or key not in wanted:
                continue
            if name != _NO_NAME:
                yield f"{owner} has the server_name {name} on {address} too, and would hide {key}"
            elif len(names) == 1:
                yield (
                    f"{owner} would get the requests of {key} on {address}; give that a server_name, or set "
                    f"{key}/default to true"
                )


def _addresses(values: Values) -> tuple[str, ...]:
    return (*values.get("listen", ()), *values.get("listen_tls", ()))
