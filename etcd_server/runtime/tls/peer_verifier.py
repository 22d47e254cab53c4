"""TLS for the requests that Python sends to other members, such as those of a member that joins. It accepts
the members that the links of the wire accept. Imported only by a member that has TLS.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path

from cryptography import x509

from etcd_client._tls.names import is_for
from etcd_client._tls.verifier import Verifier
from etcd_client.certificates.fields import Certificate
from etcd_client.connection.tls import Tls, verifier_of
from etcd_server.config.tls import TlsFiles
from etcd_server.runtime.tls.certificates import outgoing_files

_LIST = b"-----BEGIN X509 CRL-----"


def peer_verifier(tls: TlsFiles) -> Verifier:
    """Raises ValueError, which names the file that cannot be used."""
    files = outgoing_files(tls)
    pair = (files["certificate"], files["key"]) if "certificate" in files else None
    verifier = verifier_of(Tls(files.get("ca"), pair, insecure_skip_verify=tls.auto))
    if not tls.auto:
        verifier.objection = partial(_objection, tls, _revoked(tls.crl_file) if tls.crl_file else ())
    return verifier


def _revoked(path: str) -> set[int]:
    """The serial numbers in one list in DER, or in any number in PEM."""
    try:
        content = Path(path).read_bytes()
        lists = [x509.load_pem_x509_crl(_LIST + rest) for rest in content.split(_LIST)[1:]]
        return {abs(each.serial_number) for one in lists or [x509.load_der_x509_crl(content)] for each in one}
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None
    except (ValueError, x509.InvalidVersion):
        raise ValueError(f"{path}: expected a revocation list, in DER or PEM") from None


def _objection(tls: TlsFiles, revoked: Collection[int], sent: Sequence[Certificate]) -> str:
    if any(abs(each.serial_number) in revoked for each in sent):
        return "it is revoked"
    if tls.allowed_common_names and sent[0].common_name not in tls.allowed_common_names:
        return f"its common name {sent[0].common_name!r} is not allowed (--peer-cert-allowed-cn)"
    if tls.allowed_hostnames and not any(is_for(sent[0], host) for host in tls.allowed_hostnames):
        return "none of its hosts is allowed (--peer-cert-allowed-hostname)"
    return ""
