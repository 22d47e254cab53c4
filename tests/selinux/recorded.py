"""A host with SELinux for the tests that have none: the rules of a real policy, and labels in memory."""

import json
import os
import re
from pathlib import Path

from etcd_agent.selinux.policy import PortRule, type_of


def label(name):
    return f"system_u:object_r:{name}:s0"


class RecordedPolicy:
    """Has the methods of `Policy`. A file without a label of its own has that of its folder."""

    def __init__(self, name):
        self._recorded = json.loads(Path(__file__).with_name(f"{name}.json").read_text())
        self._labels = {}
        self.enforcing = True
        self.switched_on = set()
        self.file_contexts = {}
        """Types by regular expression; the last match counts."""
        self.aliases = {}
        self.chcon("/", "root_t")

    def chcon(self, path, name):
        self.set_label(str(path), label(name))

    def type_at(self, path):
        return type_of(self.label(str(path)))

    def is_enforcing(self):
        return self.enforcing

    def init_domain(self):
        return label("init_t")

    def boolean(self, name):
        is_known = any(f"?{name}" in each for each in self._recorded["allowed"].values())
        return name in self.switched_on if is_known else None

    def allows(self, domain, target, kind, permissions):
        if type_of(domain) not in ("httpd_t", "haproxy_t"):
            return True  # unconfined
        listed = self._recorded["allowed"].get(f"{type_of(domain)} {type_of(target)} {kind}", "")
        pairs = (each.partition("?") for each in listed.split())
        return {name for name, _, boolean in pairs if boolean in ("", *self.switched_on)} >= set(permissions)

    def transition(self, domain, target, kind, name=""):
        found = self._recorded["transitions"].get(f"{type_of(domain)} {type_of(target)} {kind}")
        return label(found) if found else target

    def label(self, file):
        path = Path(os.path.realpath(f"/proc/self/fd/{file}" if isinstance(file, int) else file))
        if not path.exists():
            return None
        return next(filter(None, (self._labels.get(_inode(each)) for each in (path, *path.parents))))

    def set_label(self, file, value):
        self._labels[_inode(file)] = value

    def default_label(self, path, mode):
        names = [name for pattern, name in self.file_contexts.items() if re.fullmatch(pattern, path)]
        return label(names[-1]) if names else None

    def is_customizable(self, value):
        return type_of(value) == "container_file_t"

    def equivalences(self):
        return self.aliases

    def automatic_ports(self):
        return range(32768, 61000)

    def ports(self):
        rules = map(str.split, self._recorded["ports"])
        return [PortRule(protocol, int(low), int(high), label(name)) for protocol, low, high, name in rules]


def _inode(file):
    status = os.stat(file)
    return status.st_dev, status.st_ino
