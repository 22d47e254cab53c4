"""Finds a cluster by DNS SRV records, as etcd's programs do (client/pkg/srv/srv.go).

Used by the library, etcd-pyctl, the agent, the gateway, and the server for the first members of a cluster.
An answer of DNS is not trustworthy: unless http is allowed, certificates must be valid for the domain itself.
"""

from __future__ import annotations

import os
import re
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

    Waits up to `limit_s` for an answer. Raises LookupError, one line, also if the record has no target.
    """
    import dns.exception  # slow to import, and rarely needed
    import dns.resolver
    from dns.rdtypes.IN.SRV import SRV

    try:
        answer = _resolver().resolve(f"{record}.", "SRV", lifetime=limit_s, search=False)
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        raise NoTarget(f"there is no SRV record {record}") from None
    except dns.exception.Timeout:
        raise LookupError(f"SRV {record}: no answer in {limit_s:.3g} s") from None
    except dns.resolver.NoNameservers:
        raise LookupError(f"SRV {record}: refused, or failed, by every name server") from None
    except (dns.exception.DNSException, OSError) as error:
        raise LookupError(f"SRV {record}: {' '.join(str(error).split()) or type(error).__name__}") from None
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
        return None if self.insecure else self.domain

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
