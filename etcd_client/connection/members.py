"""Learns the endpoints of today's members."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from random import Random

from etcd_client.connection.endpoints import parse_endpoints
from etcd_client.connection.pages import Pages
from etcd_client.connection.profiles import Profile
from etcd_client.connection.session import Session
from etcd_client.connection.tls import Tls
from etcd_client.errors import EtcdError, InputError


def current_endpoints(pages: Pages) -> tuple[str, ...]:
    """Return the members' https URLs, the answering one first. Raises EtcdError.

    The page needs neither a login nor a quorum, and TLS proves its origin. If the answering endpoint is not
    among the members, it is a proxy, and the known endpoints are returned.
    """
    page, known = pages.fetch("GET", "/v2/members"), pages.session.endpoints
    try:
        listed = parse_endpoints(
            [url for member in page.document()["members"] for url in member["clientURLs"]]
        )
    except (TypeError, KeyError, ValueError):
        return known
    urls = {url for url in listed if url.startswith("https://")}
    return (page.endpoint, *sorted(urls - {page.endpoint})) if page.endpoint in urls else known


class MembersOfProfile:
    """Finds the endpoints for a client that was made from the profile at `path`."""

    def __init__(self, path: Path, profile: Profile) -> None:
        self._path = path
        self._profile = profile

    def find(self, limit_s: float) -> tuple[str, ...]:
        """Return today's members; the profile's endpoints if none answers, so that the call says why."""
        with suppress(InputError):  # The file may have got other endpoints since.
            self._profile = Profile.read(self._path)
        try:
            return _ask(self._profile, limit_s)
        except (EtcdError, ValueError):
            return self._profile.endpoints


def _ask(profile: Profile, limit_s: float) -> tuple[str, ...]:
    """Ask the profile's endpoints for the members. Raises EtcdError, and ValueError for an unusable file."""
    from etcd_client.connection.over_requests import RequestsTransport  # A slow import.

    share_s = limit_s / len(profile.endpoints)
    transport = RequestsTransport(Tls(profile.ca_file, profile.cert))
    session = Session(
        profile.endpoints, transport, timeout_s=share_s, connect_timeout_s=share_s, random=Random()
    )
    with closing(session):
        return current_endpoints(Pages(session))
