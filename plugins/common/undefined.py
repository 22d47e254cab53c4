"""What nginx and HAProxy share for an upstream or backend that a file names and no key defines. Pure."""

from __future__ import annotations

from etcd_agent import Resource, Snapshot, View

from .key_reader import NAME
from .registered import Instances

NO_KEYS = Snapshot(0, 0, {})


def could_get_servers(resource: Resource, plugin: str, folder: str, name: str) -> bool:
    """Whether the resource would see a server of ``folder/name``. If not, the name is not its business."""
    instances = Instances(View(resource, NO_KEYS), plugin)
    return bool(NAME.fullmatch(name)) and instances.watches(f"{folder}/{name}/servers", name)
