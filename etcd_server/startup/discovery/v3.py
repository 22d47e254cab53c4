"""A token of v3 discovery: the keys `_config/size` and `members/ID` below /_etcd/registry/TOKEN/.

The service is reached through its JSON gateway. If the size has a lease, as that of `etcd-pyctl discovery
new`, a registration renews the lease and is attached to it: the whole token then expires at once.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from etcd_client import Client, compare, ops
from etcd_client.admin.discovery import members_prefix, size_key
from etcd_client.errors import ClusterChanged, Compacted, EtcdError, NotFound, RequestError, Unsupported
from etcd_server.config.discovery import Discovery
from etcd_server.startup.discovery.rendezvous import Listing, Outage, Refusal, Registration


class RegistryV3:
    """--discovery-token at --discovery-endpoints. Raises ValueError for an unusable endpoint or file."""

    def __init__(self, settings: Discovery) -> None:
        self._settings = settings
        self._prefix = members_prefix(settings.token)
        self._lease_id = 0
        has_tls = settings.cacert or settings.cert or settings.insecure_skip_tls_verify
        scheme = "https" if has_tls or not settings.insecure_transport else "http"
        self._client = Client(
            [each if "://" in each else f"{scheme}://{each}" for each in settings.endpoints],
            timeout_s=settings.request_timeout_s,
            connect_timeout_s=settings.dial_timeout_s,
            ca_file=settings.cacert or None,
            cert=(settings.cert, settings.key) if settings.cert else None,
            insecure_skip_tls_verify=settings.insecure_skip_tls_verify,
            user=settings.user or None,
            password=settings.password,
        )

    def close(self) -> None:
        self._client.close()

    def read(self) -> Listing:
        with _translated():
            size = self._client.get(size_key(self._settings.token))
            if size is None:
                return Listing(None)
            self._lease_id = size.lease
            found = self._client.get_prefix(self._prefix)
        members = [
            Registration(_text(each.key).removeprefix(self._prefix), _text(each.value).strip())
            for each in sorted(found.kvs, key=lambda each: each.create_revision)
        ]
        return Listing(_text(size.value), members, found.revision)

    def register(self, own: Registration) -> None:
        key = self._prefix + own.member_id
        with _translated():
            if self._lease_id:
                self._client.existing_lease(self._lease_id).keep_alive_once()
            self._client.txn([compare.missing(key)], [ops.put(key, own.peers, lease=self._lease_id)])

    def wait(self, index: int) -> None:
        watch = self._client.watch(prefix=self._prefix, start_revision=index + 1, progress_notify=False)
        limit_s = self._settings.keepalive_time_s + self._settings.keepalive_timeout_s
        timer = threading.Timer(limit_s, watch.cancel)
        timer.daemon = True
        timer.start()
        try:
            with _translated(), watch:
                next((batch for batch in watch if batch.events), None)
        finally:
            timer.cancel()


def _text(data: bytes) -> str:
    return data.decode(errors="replace")


@contextmanager
def _translated() -> Iterator[None]:
    """Raises the errors of the client as those of a `Registry`."""
    try:
        yield
    except (Compacted, ClusterChanged, NotFound) as error:
        raise Outage(str(error)) from error  # The next listing shows what has become of the token.
    except Unsupported as error:
        raise Refusal(f"bad discovery endpoint: expected etcd with its JSON gateway: {error}") from error
    except RequestError as error:
        raise Refusal(f"the service refuses: {error}") from error
    except EtcdError as error:
        raise Outage(str(error)) from error
