"""Finds a cluster by DNS SRV records, as etcd's programs do (client/pkg/srv/srv.go).

Used by the library, etcd-pyctl, the agent, the gateway, and the server for the first members of a cluster.
An answer of DNS is not trustworthy: unless http is allowed, certificates must be valid for the domain itself.
"""

from __future__ import annotations

import os
import re
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import dns.resolver

DNS_SERVER = "ETCD_PY_DNS_SERVER"
"""The variable with the DNS server for SRV records, IP or IP:PORT, instead of those in /etc/resolv.conf."""
_HOST = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")


class Target(NamedTuple):
    """One SRV record."""

    host: str
    port: int
    priority: int
    weight: int


class NoTarget(LookupError):
    """DNS has answered, and the record does not exist or names no host."""


def look_up(record: str, limit_s: float) -> tuple[Target, ...]:
    """The targets of an SRV record's name, in the order in which a client should try them (RFC 2782).

    Unless the name ends with a dot, it is also tried with the search domains of /etc/resolv.conf.
    Waits up to `limit_s` for an answer. Raises LookupError, one line, also if the record has no target.
    """
    import dns.exception  # slow to import, and rarely needed
    import dns.resolver

    resolver, names = _resolver(), _full_names(record)
    end_s = time.monotonic() + limit_s
    problem = ""
    for name in names:
        # A search domain whose server does not answer must leave time for the others.
        share_s = (end_s - time.monotonic()) / (1 if name == names[-1] else 2)
        try:
            return _targets(name, resolver.resolve(f"{name}.", "SRV", lifetime=share_s, search=False))
        except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
            continue
        except dns.exception.Timeout:
            problem = f"SRV {name}: no answer in {limit_s:.3g} s"
        except dns.resolver.NoNameservers:
            problem = f"SRV {name}: refused, or failed, by every name server"
        except (dns.exception.DNSException, OSError) as error:
            problem = f"SRV {name}: {' '.join(str(error).split()) or type(error).__name__}"
    if problem:
        raise LookupError(problem)
    raise NoTarget(f"there is no SRV record {' or '.join(names)}")


def _full_names(record: str) -> list[str]:
    """The names to try, in the order of Go's resolver (net/dnsclient_unix.go, nameList)."""
    import dns.exception
    import dns.name
    import dns.resolver

    if record.endswith(".") or os.environ.get(DNS_SERVER):
        return [record.removesuffix(".")]
    try:
        host = dns.resolver.get_default_resolver()
    except (dns.exception.DNSException, OSError):
        return [record]  # `_resolver` reports it
    domains = [each for each in host.search or [host.domain] if each not in (dns.name.root, dns.name.empty)]
    searched = [f"{record}.{each.to_text(omit_final_dot=True)}" for each in domains]
    is_first = record.count(".") >= (1 if host.ndots is None else host.ndots)
    return [record, *searched] if is_first else [*searched, record]


def _targets(record: str, answer: dns.resolver.Answer) -> tuple[Target, ...]:
    """The hosts and ports in an answer of DNS. Raises NoTarget."""
    from dns.rdtypes.IN.SRV import SRV

    assert answer.rrset is not None
    records = [each for each in answer.rrset.processing_order() if isinstance(each, SRV)]
    targets = [
        Target(each.target.to_text(omit_final_dot=True), each.port, each.priority, each.weight)
        for each in records
    ]
    found = tuple(each for each in targets if _HOST.fullmatch(each.host))  # "." means: not available
    if not found:
        raise NoTarget(f"SRV {record}: names no host")
    return found


def _resolver() -> dns.resolver.Resolver:
    """The resolver of this host, or one for the server of the variable. Raises LookupError."""
    import ipaddress

    import dns.exception
    import dns.resolver

    server = os.environ.get(DNS_SERVER, "")
    if not server:
        try:
            return dns.resolver.get_default_resolver()
        except (dns.exception.DNSException, OSError) as error:
            raise LookupError(f"/etc/resolv.conf cannot be used: {error}") from error
    has_port = server.count(":") == 1 or "]:" in server
    address, port = server.rsplit(":", 1) if has_port else (server, "53")
    resolver = dns.resolver.Resolver(configure=False)
    try:
        resolver.nameservers = [str(ipaddress.ip_address(address.strip("[]")))]
        resolver.port = int(port)
        if not 0 < resolver.port < 2**16:
            raise ValueError(port)
    except ValueError:
        expected = "expected an address such as 10.0.0.2 or 10.0.0.2:8600"
        raise LookupError(f"{DNS_SERVER}={server}: {expected}") from None
    return resolver


@dataclass(frozen=True, slots=True)
class Srv:
    """The endpoints of the clusters that a domain names: `Client(Srv("example.com"))`.

    The records are `_etcd-client-ssl._tcp.DOMAIN`, for https, and with `insecure` also
    `_etcd-client._tcp.DOMAIN`, for http. name: a suffix of the service, `_etcd-client-ssl-NAME`.
    record: one record in full instead of them.
    """

    domain: str
    name: str = ""
    insecure: bool = False
    record: str = ""

    @property
    def server_name(self) -> str | None:
        """What certificates must be valid for; None: for the host (as etcdctl with --insecure-discovery)."""
        return None if self.insecure else self.domain.removesuffix(".")

    @property
    def records(self) -> dict[str, str]:
        """The records to query, with the scheme of their targets."""
        if self.record:
            is_secure = not self.insecure or self.record.partition(".")[0].endswith("-ssl")
            return {self.record: "https" if is_secure else "http"}
        suffix = f"-{self.name}" if self.name else ""
        found = {f"_etcd-client-ssl{suffix}._tcp.{self.domain}": "https"}
        return found | ({f"_etcd-client{suffix}._tcp.{self.domain}": "http"} if self.insecure else {})

    def targets(self, limit_s: float) -> dict[str, Target]:
        """The records by URL: those for https first, then by priority and weight.

        Waits up to `limit_s` for each record. Raises LookupError, one line, if there is no endpoint.
        """
        found: dict[str, Target] = {}
        problems: list[str] = []
        for record, scheme in self.records.items():
            try:
                found |= {f"{scheme}://{each.host}:{each.port}": each for each in look_up(record, limit_s)}
            except LookupError as error:
                problems.append(str(error))
        if not found:
            raise LookupError("; ".join(problems))
        return found
