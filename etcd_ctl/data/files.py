"""The formats of `export` and `apply`, which are in the library because the console uses them too."""

from etcd_client.keyfiles import PARSERS, WRITERS, parse_env, parse_json, parse_yaml

__all__ = ["PARSERS", "WRITERS", "parse_env", "parse_json", "parse_yaml"]
