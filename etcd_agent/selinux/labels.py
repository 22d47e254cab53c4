"""The label of a new file or folder: the one that ``restorecon`` would give it.

The kernel labels a new file by its folder, its creator and its first name, which is a temporary one here.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable

from etcd_agent.selinux import policy
from etcd_agent.selinux.policy import Policy, type_of

logger = logging.getLogger(__name__)


def for_new(host: Policy, path: str, mode: int, inherited: str) -> str:
    """The label that a new file should have.

    ``mode`` is ``stat.S_IFREG`` or the like. ``inherited`` is the label that the kernel gives.
    """
    default = None if host.is_customizable(inherited) else host.default_label(path, mode)
    return default if default and type_of(default) != type_of(inherited) else inherited


def label_new(file: int | str, path: str, before_change: Callable[[], None] = lambda: None) -> None:
    """Label a new file or folder, which has or will get the real path ``path``.

    A failure is only logged: the inherited label is often usable, and ``plan`` names one that is not.
    """
    host = policy.loaded()
    if host is None:
        return
    try:
        inherited = host.label(file)
        if inherited and (label := for_new(host, path, os.stat(file).st_mode, inherited)) != inherited:
            before_change()
            host.set_label(file, label)
    except OSError as error:
        logger.warning(
            "%s: cannot be given the label of the SELinux policy: %s", path, error.strerror or error
        )
