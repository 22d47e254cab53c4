"""Tells whether a resource of whole files is HAProxy's."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import PurePath

from etcd_agent import Resource


def is_read(conf: Sequence[str], resource: Resource) -> bool:
    """Whether the resource has a file or folder of these arguments of ``-f``, or lies in such a folder."""
    tops = [PurePath(os.path.realpath(template.top)) for template in resource.templates]
    entries = [PurePath(os.path.realpath(entry)) for entry in conf]
    return any(entry.is_relative_to(top) or top.parent == entry for top in tops for entry in entries)
