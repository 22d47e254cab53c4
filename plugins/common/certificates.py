"""Certificates and private keys from keys, for the template ``certificate.pem.j2`` of a plugin. Pure.

No message contains a value, and no file is readable by other users.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from etcd_agent import Problem, Resource, Staged, View, syntax

from .directives import Field
from .key_reader import NAME, Reader
from .web_values import below

TEMPLATE = "certificate.pem.j2"
SUFFIX = ".pem"
_BLOCK = (
    r"-----BEGIN (CERTIFICATE|(?:RSA |EC )?PRIVATE KEY|(?:EC|DH) PARAMETERS)-----\n"
    r"(?:[A-Za-z0-9+/=]+\n)+-----END \1-----\n"
)
PEM = syntax.Syntax("PEM", re.compile(f"(?:{_BLOCK})+"), "certificates and an unencrypted private key in PEM")


def file(write: str = "") -> Field:
    """A field that names a file in the folder of the setting ``certificates``."""
    return Field(below("certificates"), write, setting="certificates")


def pem(view: View, key: str) -> str:
    """The value of a key, without empty lines. RenderError unless it consists of PEM blocks."""
    reader = Reader(view)
    if not NAME.fullmatch(key.rpartition("/")[2]):
        reader.fail(key, "expected a name of letters, digits, '_', '.' and '-'")
    reader.leaf(key)
    text = "".join(f"{line.strip()}\n" for line in view.getv(key).splitlines() if line.strip())
    if not PEM.value.fullmatch(text):
        reader.fail(key, f"expected {PEM.expected}")
    return text


def exposed(resource: Resource, plugin: str) -> Problem | None:
    """Why the resource's templates must not write private keys, or None."""
    for template in resource.templates:
        if template.src != f"{plugin}:{TEMPLATE}":
            continue
        if not template.sensitive or template.mode not in (None, 0o600):
            return Problem('private keys need sensitive = true, and no mode but "0600"', template.dest)
        if template.for_each is None or not template.dest.endswith(SUFFIX):
            return Problem(f"certificates need for_each, and a dest that ends in {SUFFIX}", template.dest)
    return None


def stand_ins(staged: Staged, suffixes: tuple[str, ...] = (SUFFIX,)) -> Mapping[str, str]:
    """For a check: maps each such destination to its staged file, and each removed one to a missing file."""
    found = {dest: f"{dest}.removed" for dest in staged.removed} | {
        each.dest: each.path for each in staged.files
    }
    return {dest: path for dest, path in found.items() if dest.endswith(suffixes)}
