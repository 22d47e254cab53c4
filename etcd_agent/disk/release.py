"""Names the release of the running agent, which it stores with the record of each resource."""

from __future__ import annotations

from importlib import metadata

RELEASE = metadata.version("etcd-py")
