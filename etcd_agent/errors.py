"""The tree of the agent's errors.

::

    AgentError                  one line for a person: what, where, what was expected
    |- ConfigError              agent.toml or a resource file is wrong            exit status 1
    |- LockedError              another agent works on the same state or file     exit status 1
    |- RenderError              a template or a value cannot be rendered          exit status 3
    |  `- SealedValueError      a sealed value cannot be opened or checked        exit status 3
    |- SchemaError              a value does not match its prefix's JSON Schema   exit status 3
    |- GuardError               a safety guard holds the new files back           exit status 3
    |  `- ProbeError            what the new files point to does not work yet     exit status 3
    |- CheckError               the staged files did not pass a check             exit status 3
    |- FilesError               a destination cannot be read, written or owned    exit status 1
    |- ReloadError              the reload failed, hung, or did not take          exit status 5 (rolled back)
    |  `- BusyError             the reload is possible again later                exit status 5
    |- HealthError              the service is not healthy after the reload       exit status 5 (rolled back)
    `- StoreError               the store cannot be reached or answered nonsense  exit status 4

A resource with one of these errors is FAILED (or ROLLED_BACK) and is tried again; the agent continues.
Messages name the key but never contain a value from the store, which may be a secret. They can quote the
output of other programs, so each is a ``Message``, with a second text for a sensitive resource's reports.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Self

from etcd_common.display import printable as printable

if TYPE_CHECKING:
    from etcd_fleet.protocol.changes import HeldPart

FILES_STAY = 6
"""The exit status in place of 5 if the reload or the health check has failed, and nothing was rolled back."""
SEE_THE_LOG = "the agent's log on the host has the details"


class Message(str):
    """A string for the host's log, with a second version, ``public``, that is safe to show outside the host.

    ``public`` never depends on a secret, so it needs no masking. Any string operation returns a plain ``str``
    without it, and reports then only refer to the log.
    """

    public: str

    def __new__(cls, text: str, public: str = "") -> Self:
        message = super().__new__(cls, text)
        message.public = public
        return message

    def __str__(self) -> str:
        return self


def fit_for_all(text: str) -> Message:
    """Mark a string as safe to show in reports outside the host, and return it as a ``Message``.

    The caller must make sure that it contains no value of a key and no output of a program.
    """
    return Message(text, text)


def public_part(text: str) -> str:
    """Return the version of a ``Message`` that is safe to show outside the host; "" for a plain string."""
    return text.public if isinstance(text, Message) else ""


def reworded(text: str, change: Callable[[str], str]) -> str:
    """Apply the function ``change`` to a message, and also to its public version if it has one."""
    public = public_part(text)
    return Message(change(text[:]), change(public)) if public else change(text)


def extended(text: str, note: str) -> str:
    """Append "; " and ``note`` to a message and to its public version. The note must contain no secret."""
    return reworded(text, lambda start: f"{start}; {note}")


def joined(texts: Iterable[str], start: str = "") -> Message:
    """Join messages with "; " after the prefix ``start``. Their public versions are joined in the
    same way.
    """
    texts = list(texts)
    public = "; ".join(filter(None, map(public_part, texts)))
    return Message(start + "; ".join(texts), public and start + public)


class AgentError(Exception):
    """The root of the tree; ``exit_status`` is that of a command which ends with this error."""

    exit_status = 1
    summary = ""
    """What anyone may know of such an error, if its message has no public part."""
    held_parts: tuple[HeldPart, ...] | None = None
    """The parts that the rollout group holds, if the error ends a pass that knows them."""

    def __init__(self, message: str = "") -> None:
        public = public_part(message) or (self.summary and message and f"{self.summary}; {SEE_THE_LOG}")
        super().__init__(Message(printable(message[:]), printable(public)))


def unexpected(error: Exception) -> AgentError:
    """The error for an exception that no code handles: its type and the line that raised it."""
    trace = error.__traceback__
    place = ""
    while trace is not None:
        place = f" ({trace.tb_frame.f_code.co_filename.rpartition('/')[2]}:{trace.tb_lineno})"
        trace = trace.tb_next
    return AgentError(f"unexpected {type(error).__name__}: {error}{place}")


class Interrupted(KeyboardInterrupt):
    """Ctrl-C was pressed. Unlike a KeyboardInterrupt raised by a plugin, it must not be handled."""


class StoppedError(AgentError):
    """The agent stops; unfinished work stays in the manifest."""

    def __init__(self, message: str = "stopping; to be resumed at the next start") -> None:
        super().__init__(message)


class ConfigError(AgentError):
    """A configuration file is wrong. ``str(error)`` starts with ``FILE:LINE:COLUMN:`` where that is known."""


class LockedError(AgentError):
    """Another process holds the lock of the state directory, or of a destination."""


class RenderError(AgentError):
    """A template cannot be rendered from the keys as they are."""

    exit_status = 3
    summary = "the files cannot be rendered from these keys"


class SealedValueError(RenderError):
    """A sealed value cannot be opened or checked. The text is fit for any reader."""

    _START = "sealed value: "

    def __init__(self, message: str = "") -> None:
        super().__init__(fit_for_all(self._START + message.removeprefix(self._START)))


class SchemaError(AgentError):
    """A value does not match the JSON Schema of its prefix, or that schema is invalid."""

    exit_status = 3
    summary = "a value does not match its schema"


class GuardError(AgentError):
    """A guard of ``[safety]`` refuses the new files; the old ones stay."""

    exit_status = 3


class ReplacedStoreError(GuardError):
    """The store is another one than the files come from, or an older copy of it."""


class ProbeError(GuardError):
    """The change waits, because a probe fails. The text is fit for reports, even of a sensitive resource.

    ``targets`` are the public names of what fails, and ``pause_s`` is the time until the next attempt.
    ``failures`` has the name, the address and the cause of each. ``is_rejected``: a login was refused.
    """

    def __init__(
        self,
        message: str = "",
        targets: tuple[str, ...] = (),
        pause_s: float = 0.0,
        failures: tuple[tuple[str, str, str], ...] = (),
        *,
        is_rejected: bool = False,
    ) -> None:
        super().__init__(message)
        self.is_rejected = is_rejected
        self.failures = failures
        self.targets = targets
        self.pause_s = pause_s


class CheckError(AgentError):
    """A veto hook, the format check or the check command refused the staged files."""

    exit_status = 3
    summary = "a check refuses the files"


class FilesError(AgentError):
    """A file could not be staged, saved or swapped in."""

    summary = "a file cannot be read or written"


class ReloadError(AgentError):
    """The reload failed, ran out of time, or had no effect."""

    exit_status = 5
    summary = "the service has failed at or after its reload"
    withheld_output = ""
    """The output of the command, if the message lacks it because it may have a secret."""


class NoEffectError(ReloadError):
    """The service has neither loaded the files nor refused them. That is no evidence against them."""

    summary = "the service has not loaded the new files"


class BusyError(ReloadError):
    """The service was (re)started too often.

    The files are not at fault: they stay, and the reload is retried.
    """

    summary = "the service cannot be reloaded now"


class HealthError(AgentError):
    """The service is not healthy after the reload. ``checks`` are the names of the checks at fault."""

    exit_status = 5
    summary = "a health check fails"
    checks: tuple[str, ...] = ()


class StoreError(AgentError):
    """The store cannot be reached, or refuses the request."""

    exit_status = 4


def described(error: BaseException) -> str:
    """Return the type and the text of an unexpected exception, with its notes, such as a plugin's line."""
    notes = "".join(f" ({note})" for note in getattr(error, "__notes__", ()))
    return f"{type(error).__name__}: {error}{notes}"
