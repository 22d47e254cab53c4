"""``init --patroni``: a sample that follows Patroni's clusters, and what the store lacks for that. Pure."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import click

from etcd_agent.cli.samples import Sample
from etcd_agent.model.results import Snapshot

_OWN_KEYS = {
    "pgbouncer": ("/databases", "/clients"),
    "database": ("/databases",),
    "haproxy": ("/backends", "/frontends"),
}
"""The keys that people write, by sample. The prefix also has Patroni's other keys, which no file needs."""
_OF_PATRONI = ("leader", "members", "sync")


@dataclass(frozen=True, slots=True)
class Clusters:
    """The prefix of a resource, and the folders of its clusters, relative to the prefix."""

    prefix: str
    folders: tuple[str, ...]

    @classmethod
    def of(cls, keys: Sequence[str], prefix: str | None, plugin: str) -> Clusters:
        """Check the options. The default prefix is Patroni's namespace. Raises UsageError."""
        if plugin not in _OWN_KEYS:
            raise click.UsageError(f"expected --patroni only with --plugin {', '.join(_OWN_KEYS)}")
        prefix = prefix or posixpath.dirname(keys[0])
        for key in keys:
            if not re.fullmatch(r"(?:/[^/\s*]+){2,}", key):
                raise click.UsageError(
                    f"--patroni: expected /NAMESPACE/SCOPE, as in /service/main, not {key}"
                )
            if not key.startswith(f"{prefix}/"):
                raise click.UsageError(
                    f"--patroni: {key} is not below {prefix}, and a resource has one prefix; leave --prefix "
                    f"out, and keep your keys in {posixpath.dirname(key)}{_OWN_KEYS[plugin][0]}"
                )
        return cls(prefix, tuple(dict.fromkeys(key.removeprefix(prefix) for key in keys)))

    def followed_by(self, sample: Sample, plugin: str, database: str | None) -> Sample:
        """Return the sample with the clusters among its keys, and with examples for the first cluster."""
        cluster = self.folders[0]
        if plugin == "haproxy":
            examples = {
                "/backends/postgres/patroni": cluster,
                "/frontends/postgres/mode": "tcp",
                "/frontends/postgres/backend": "postgres",
                "/frontends/postgres/bind": "127.0.0.1:5000",
            }
        else:
            login = {"patroni": cluster, "user": "app", "password": "change me"}
            examples = {f"/databases/{database or 'app'}": json.dumps(login)}
        keys = [*_OWN_KEYS[plugin], *(f"{folder}/{name}" for folder in self.folders for name in _OF_PATRONI)]
        sample = sample.with_settings({"resource.keys": keys})
        return sample.with_examples({self.prefix + key: value for key, value in examples.items()})

    def own_values(self, stored: Snapshot, prefix: str) -> list[bytes]:
        """Return the values that are not Patroni's. ``prefix`` is the resource's whole prefix."""
        folders = tuple(f"{prefix}{folder}/" for folder in self.folders)
        return [entry.value for key, entry in stored.entries.items() if not key.startswith(folders)]

    def doubts(self, stored: Snapshot, prefix: str) -> Iterator[str]:
        """Yield a line for each cluster that the files would not follow."""
        values = self.own_values(stored, prefix)
        for folder in self.folders:
            named = re.compile(rf'(?:\A|")\s*{re.escape(folder)}\s*(?:"|\Z)'.encode())
            if not any(key.startswith(f"{prefix}{folder}/members/") for key in stored.entries):
                yield (
                    f"Patroni has no member in {prefix}{folder}: start it, and compare --patroni with its "
                    "namespace and scope; its settings need `etcd3:`, not `etcd:`"
                )
            elif values and not any(map(named.search, values)):
                yield (
                    f"no key follows {prefix}{folder}: in place of its address, give a database or a backend "
                    f"the field patroni with the value {folder}"
                )
