"""Which release this is, and whose behaviour it has."""

from __future__ import annotations

import os
import sys

VERSION = "0.8.0"
"""Of etcd-py, and stated only here. In a wheel or a package it ends with the time of the commit, as in
1.2.3.post20270131120000; see scripts/version.py."""

ETCD_VERSION = "3.6.0"
"""The release of etcd whose API is served: what /version, Status and `--version` answer to etcd's clients,
which switch features on by it."""

CLUSTER_VERSION = "3.6.0"
"""What the members of one cluster agree on: the lowest level among them, with the patch number 0."""


def describe() -> str:
    """The lines of `--version`. The first is etcd's own, because scripts read it."""
    machine = os.uname()
    return (
        f"etcd Version: {ETCD_VERSION}\n"
        f"etcd-py Version: {VERSION}\n"
        f"Python Version: {sys.version.split()[0]}\n"
        f"OS/Arch: {machine.sysname.lower()}/{machine.machine}\n"
    )
