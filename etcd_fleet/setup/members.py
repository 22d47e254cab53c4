"""Learns the endpoints of today's members."""

from __future__ import annotations

from etcd_client.client import Client
from etcd_client.connection.session import parse_endpoints


def current_endpoints(client: Client) -> tuple[str, ...]:
    """Return the members' https URLs, the answering one first. Raises EtcdError.

    The page needs neither a login nor a quorum, and TLS proves its origin. If the answering endpoint is not
    among the members, it is a proxy, and the client's endpoints are returned.
    """
    page = client.pages().fetch("GET", "/v2/members")
    try:
        listed = parse_endpoints(
            [url for member in page.document()["members"] for url in member["clientURLs"]]
        )
    except (TypeError, KeyError, ValueError):
        return client.endpoints
    urls = {url for url in listed if url.startswith("https://")}
    return (page.endpoint, *sorted(urls - {page.endpoint})) if page.endpoint in urls else client.endpoints
