"""Asks git which commit a file or folder is from, and which overrides the commits give."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_common.overrides import TRAILER, Override
from etcd_ctl.commandline import REJECTED, Failure

MOST_COMMITS = 500
"""So many commits are recorded. The job of an even older one is not recognised."""
_ID_LENGTH = 12
_SUBJECT_LENGTH = 72
_GIT_S = 60
# A squashed merge indents the messages of its commits, so git's own reading of trailers would miss them.
_TRAILER_LINE = re.compile(rf"(?im)^[ \t]*{TRAILER}:(.*)$")
_MEANT_AS_TRAILER = re.compile(rf"(?im)^[ \t]*((?:{TRAILER}:|etcd[-_ ]?over\w*[ \t:=]+--).*)$")
_OF_COMMITS = [each for each in Override if each is not Override.OLDER_COMMIT]
"""A commit cannot know that it is old."""


class _GitError(Exception):
    """git is missing, or has failed."""


@dataclass(frozen=True, slots=True)
class Commit:
    """The git commit that is checked out. ``lineage`` has its ID, then those of the ancestors in
    the clone.
    """

    folder: Path
    lineage: tuple[str, ...]
    title: str
    times: tuple[int, ...]
    """When it was committed, and when it was written: a rebase gives several commits the same first time."""
    is_shallow: bool

    @property
    def id(self) -> str:
        return self.lineage[0]

    def overrides(self, applied: Sequence[str]) -> frozenset[Override]:
        """Return the options that override safety checks of `apply`, as given in the messages of
        the new commits.

        ``applied`` has the IDs of the last applied commit and its ancestors; the commits after those are new.
        If the clone has none of ``applied``, only the checked-out commit and the commits that it merges are
        read.

        A mistyped option raises Failure if it is in the checked-out commit or in one that it merges. In an
        earlier commit it is ignored, because that message can no longer be corrected.
        """
        known = set(applied).intersection(self.lineage) if self.id not in applied else ()
        try:
            own = self._messages_since(["HEAD^"])
            messages = self._messages_since(known) if known else own
        except _GitError as error:
            _warn(self.folder, error)
            return frozenset()
        for line in _MEANT_AS_TRAILER.findall(own) if self.id not in applied else ():
            _refuse_mistyped(line)
        words = {word for line in _TRAILER_LINE.findall(messages) for word in _words(line)}
        # A repeated job must not take back a later emergency change.
        spent = [Override.OVERWRITE] * (self.id in applied)
        return frozenset(each for each in _OF_COMMITS if each in words and each not in spent)

    def _messages_since(self, commits: Iterable[str]) -> str:
        old = (f"^{each}" for each in commits)
        return _git(self.folder, "log", "--ignore-missing", "--format=%B", "HEAD", *old, "--")


def _words(text: str) -> list[str]:
    return re.findall(r"[\w-]+", text)


def _refuse_mistyped(line: str) -> None:
    """Validate a line of a git commit message that is meant to override safety checks of `apply`.

    Raises Failure if the line names no option, or one that a commit message cannot give. Words that do not
    look like options are allowed, so that the author can add an explanation.
    """
    found = _TRAILER_LINE.match(line)
    options = [word for word in _words(found[1] if found else "") if re.match(r"-+\w|allow-", word)]
    if not options or not set(options) <= set(_OF_COMMITS):
        raise Failure(
            f"a commit message has the line `{printable(line.strip())}`: expected `{TRAILER}:` and some of "
            f"{', '.join(_OF_COMMITS)}; nothing was written. Reword the message, or add a further commit",
            REJECTED,
        )


def commit_of(path: Path) -> Commit | None:
    """Return the git commit that is checked out for a directory or a tracked file; None if there is none.

    If git fails, this prints a warning and returns None.
    """
    path = path.resolve()
    folder, name = (path, ".") if path.is_dir() else (path.parent, path.name)
    if not any(os.path.lexists(each / ".git") for each in (folder, *folder.parents)):
        return None
    try:
        ids = _git(
            folder, "rev-list", "--ignore-missing", f"--max-count={MOST_COMMITS}", "HEAD", "--"
        ).split()
        if not ids or not (path.is_dir() or _git(folder, "ls-files", "--", name)):
            return None
        # The commit itself names its parents, also in a shallow clone.
        header, _, message = _git(folder, "cat-file", "commit", ids[0]).partition("\n\n")
        times = _git(folder, "log", "-1", "--no-show-signature", "--format=%ct %at", ids[0], "--").split()
        is_shallow = _git(folder, "rev-parse", "--is-shallow-repository").strip() == "true"
        is_edited = bool(_git(folder, "status", "--porcelain", "--", name))
    except _GitError as error:
        _warn(folder, error)
        return None
    ids += re.findall(r"(?m)^parent (\w+)$", header)
    lineage = tuple(dict.fromkeys(each[:_ID_LENGTH] for each in ids))
    subject = printable(message.partition("\n")[0][:_SUBJECT_LENGTH])
    title = f"commit {lineage[0]}{' with local changes' * is_edited}: {subject}"
    return Commit(folder, lineage, title, tuple(map(int, times)), is_shallow)


def _git(folder: Path, *words: str) -> str:
    command = ["git", "--no-optional-locks", "--literal-pathspecs", *words]
    # Hooks get these variables relative to another folder.
    variables = {
        name: value for name, value in os.environ.items() if name not in ("GIT_DIR", "GIT_INDEX_FILE")
    }
    try:
        done = subprocess.run(
            command,
            cwd=folder,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_GIT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise _GitError(str(error)) from None
    if done.returncode:
        raise _GitError(done.stderr.decode(errors="replace").partition("\n")[0])
    return done.stdout.decode(errors="replace")


def _warn(folder: Path, error: _GitError) -> None:
    text = f"git cannot tell the commit of {folder}, so late jobs and overrides are not recognised: {error}"
    echo(f"Warning: {printable(text)}", err=True)
