"""Decides whether new files are the cause of a failed reload or health test. Pure.

Content that is blamed is held until a key changes. So a wrong verdict leaves valid keys unapplied, and a
missing one lets bad content disturb the service again and again. One failure is enough only if the old files
worked both before and after it, and nothing else changed. Weaker evidence is enough the second time.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass


class Verdict(enum.Enum):
    SERVICE = "the service fails with the old files too: try again"
    SUSPECT = "the content may be the cause: try again, but count it in the rollout group"
    CONTENT = "the content is the cause: hold it"


@dataclass(frozen=True, slots=True)
class Before:
    """The service before its files were replaced; the default is for an apply that a kill interrupted.

    ``is_well``: it was healthy, and no reload was pending; None if not every health test could be asked.
    ``has_reloaded``: it had just recovered from a failure, with the old files. ``failures``: what
    ``Reloads.failures_of_others`` returned.
    """

    is_well: bool | None = False
    has_reloaded: bool = False
    failures: int = 0


@dataclass(frozen=True, slots=True)
class After:
    """The service after the failure.

    ``old_files_work``: with reload and health test; None if they could not be tried.
    ``was_unhealthy``: its health test has failed, not only its reload. ``failures``: as in ``Before``.
    ``was_disturbed``: it was seen not to run, or to be stopped or restarted by someone else.
    ``was_silent``: it has neither loaded the files nor refused them.
    """

    old_files_work: bool | None
    was_unhealthy: bool
    failures: int
    was_disturbed: bool = False
    was_silent: bool = False


def judge(before: Before, after: After, *, is_suspect: bool) -> Verdict:
    """``is_suspect``: the verdict on an earlier attempt with the same content was SUSPECT."""
    is_well = before.is_well is True or (before.is_well is None and after.old_files_work is not False)
    broke = before.has_reloaded or (is_well and after.was_unhealthy)
    if after.was_disturbed or (not after.old_files_work and not broke):
        return Verdict.SERVICE
    if after.was_silent:
        return Verdict.SUSPECT
    # Otherwise a service that is not observed may have started or stopped meanwhile, or it may have refused
    # another resource's files.
    is_clear = is_well and after.old_files_work is not False and before.failures == after.failures
    return Verdict.CONTENT if is_clear or is_suspect else Verdict.SUSPECT
