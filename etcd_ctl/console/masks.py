"""Tells the page what to hide in a value, by the rules of the commands."""

from __future__ import annotations

from base64 import b64decode

from etcd_client._tools.sealed_text import has_plain_private_key, has_sealed_text, parse
from etcd_client._tools.secret_places import whole
from etcd_client._tools.secrets import read_secrets
from etcd_client.errors import SealError
from etcd_common.whole_files import has_pem_private_key
from etcd_ctl.console.asking import Document, Question, bytes_of


def is_file_of_keys(key: bytes, value: bytes) -> bool:
    """Whether a value is taken for a cryptographic private key only because of the file name in
    its store key.

    That is the case for a binary (DER) key file, which has no PEM text to recognize it by. Such a value is
    masked as a whole, as in the diff of `apply --files`.
    """
    return (
        bool(value) and has_plain_private_key(key.decode("latin-1"), value) and not has_pem_private_key(value)
    )


def answer_mask(question: Question) -> list[Document]:
    """For each key and value in the request's `values`, return the byte ranges that are secret
    and must be masked.

    Each result also says whether the value is sealed (encrypted). Which keys are secret is declared in the
    store; the request's `declarations` can add such declarations that are not written yet.
    """
    planned = {bytes_of(key): b64decode(value) for key, value in question.fields.get("declarations", ())}
    secrets = read_secrets(question.client).including(planned).with_undeclared()
    pairs = ((bytes_of(key), b64decode(value)) for key, value in question["values"])
    return [
        {
            "places": whole(value) if is_file_of_keys(key, value) else secrets.places(key, value),
            "isCovered": secrets.covers(key),
            **_seal(key, value),
        }
        for key, value in pairs
    ]


def _seal(key: bytes, value: bytes) -> Document:
    """Check a sealed (encrypted) value, and return the result as fields for the web page.

    The result is {"isSealed": True} if the value is well-formed and sealed for this key, {"badSeal": reason}
    if it is not, and empty for a value without any sealed text.
    """
    if not has_sealed_text(value):
        return {}
    try:
        parse(key, value)
    except SealError as error:
        return {"badSeal": str(error)}
    return {"isSealed": True}
