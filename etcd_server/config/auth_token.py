"""The value of `--auth-token`: the kind of tokens, and for jwt the method, the keys and the lifetime.

Source: etcd server/auth/store.go (decomposeOpts), options.go.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcd_server.config.flag_values import duration_s

OPTIONS = ("sign-method", "priv-key", "pub-key", "ttl")
DEFAULT_TTL_S = 300.0


@dataclass(frozen=True, slots=True)
class JwtOptions:
    """The options of jwt. Keys are paths; empty: not given."""

    sign_method: str
    private_key_path: str
    public_key_path: str
    ttl_s: float


def parse(text: str) -> JwtOptions | None:
    """Parse the value of --auth-token. None for simple tokens. Raises ValueError with what was expected."""
    kind, *pairs = text.split(",")
    if kind == "simple":
        return None
    if kind != "jwt":
        raise ValueError("expected simple or jwt,...")
    options: dict[str, str] = {}
    for pair in pairs:
        name, separator, value = pair.partition("=")
        if name not in OPTIONS or not separator or name in options:
            raise ValueError(
                f"{pair!r}: expected one each of {', '.join(f'{option}=...' for option in OPTIONS)}"
            )
        options[name] = value
    if not options.get("sign-method"):
        raise ValueError("expected sign-method=..., such as RS256")
    ttl_s = duration_s(options["ttl"]) if options.get("ttl") else DEFAULT_TTL_S
    if ttl_s <= 0:
        raise ValueError("expected a ttl above 0")
    return JwtOptions(options["sign-method"], options.get("priv-key", ""), options.get("pub-key", ""), ttl_s)
