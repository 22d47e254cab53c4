"""Names the fields beside a sealed URL that would send its password elsewhere, or protect it less. Pure.

Anyone who may write a key can also seal it, so a sealed field beside the URL is no more trusted than a plain
field. Only a new URL can move the database, and that needs the password.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from .option_names import is_about_security, standard_name

CURE = "put it into the URL, and seal that again"
_ADDRESS_FIELDS = ("engine", "host", "port", "patroni")
_MODES = {
    "sslmode": ("disable", "allow", "prefer", "require", "verify-ca", "verify-full"),
    "ssl-mode": ("DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY"),
}
# Drivers have hundreds of options, so these are told by the words in their names.
_ROUTE_OR_LOGIN = re.compile(
    r"host|addr|socket|pipe|proxy|socks|server|service|source|failover|sentinel|replica[-_]?set|seed|srv|url|uri"
    r"|dsn|conninfo|(?<!sup)(?<!re)port|protocol|factory|plugin|interceptor|class|propert|config|file"
    r"|default[-_]?group|ssl|tls|cert|crypt|trust|verif|secur|binding|gss|krb|auth|passw|public[-_]?key|adapter"
    r"|plain|engine|driver|^(?:db|dbname|database|name|net|network)$",
    re.IGNORECASE,
)
_AMOUNT = re.compile(r"time(?:out)?(?:[-_]?ms)?$|^load_?balance_?hosts$|^(?:use|cache)ServerPrepStmts$", re.I)
_CONNECTION_STRING = re.compile(r"=|://")
"""libpq takes the name of a database with one of these for a whole connection string."""


def overriding(of_url: Mapping[str, Any], beside: Mapping[str, Any]) -> Iterator[tuple[str, ...]]:
    """Yield each field of ``beside`` that would send a sealed URL's password elsewhere, or weaken its
    protection.

    ``of_url`` has the URL's own fields, and ``beside`` those from separate keys. A field is given as its
    path, such as ``("port",)`` or ``("options", "sslmode")``.
    """
    for name, value in beside.items():
        if isinstance(value, dict):
            options = (each for each in value if _is_unsafe(of_url, name, each, str(value[each])))
            yield from ((name, option) for option in options)
        elif value != of_url.get(name) and (
            name in _ADDRESS_FIELDS or (name == "database" and _CONNECTION_STRING.search(value))
        ):
            yield (name,)


def _is_unsafe(of_url: Mapping[str, Any], group: str, option: str, value: str) -> bool:
    """Whether an option that is set outside a sealed URL could change its server, its TLS or its login
    method.

    Repeating the URL's own value, or asking for a stricter TLS mode, is safe.
    """
    if of_url.get(group, {}).get(option) == value:
        return False
    if group == "options" and option in _MODES and standard_name(of_url["engine"], option) == option:
        return not _is_as_strict(of_url, option, value)
    return is_about_security(option) or bool(_ROUTE_OR_LOGIN.search(option) and not _AMOUNT.search(option))


def _is_as_strict(of_url: Mapping[str, Any], option: str, mode: str) -> bool:
    """Whether the TLS mode ``mode`` is at least as strict as what a sealed URL asks for.

    If the URL has other security options, which may imply any mode, only the strictest mode passes.
    """
    modes, options = _MODES[option], {**of_url.get("jdbc", {}), **of_url["options"]}
    stated = {name: value for name, value in options.items() if is_about_security(name)}
    weakest = stated.pop(option, "require" if option == "sslmode" else "REQUIRED")
    if stated or weakest not in modes:
        weakest = modes[-1]
    return mode in modes[modes.index(weakest) :]
