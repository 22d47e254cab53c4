"""etcdctl's rules for the options that say where the store is and who connects. Pure.

`etcd-pyctl` and the agent's commands both follow them.
"""

from __future__ import annotations


def variable_of(flag: str) -> str:
    """The option's name in the environment: ETCDCTL_DIAL_TIMEOUT for `--dial-timeout`."""
    return "ETCDCTL_" + flag.removeprefix("--").replace("-", "_").upper()


def endpoint_url(endpoint: str, *, uses_tls: bool) -> str:
    """The URL of an item of `--endpoints`, which may lack the scheme."""
    if "://" in endpoint:
        return endpoint
    return f"{'https' if uses_tls else 'http'}://{endpoint}"


def name_and_password(user: str, password: str | None) -> tuple[str, str | None]:
    """Read `--user NAME[:PASSWORD]` and `--password`. The password is None if it has to be asked for.

    With `--password`, a colon is part of the name.
    """
    if password is not None:
        return user, password
    name, colon, own_password = user.partition(":")
    return name, own_password if colon else None
