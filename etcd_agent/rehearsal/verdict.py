"""Decides which answers visitors would lose by a change, and puts that into words. Pure.

The same rule judges a rehearsal, and the real server after its reload.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_agent.rehearsal.sites import (
    LOOP,
    NO_ANSWER,
    REFUSALS,
    SAMPLE,
    Answer,
    Fitness,
    Match,
    Request,
    Site,
    Sites,
)
from etcd_common.expected_answers import CERTIFICATE, NO_SCRIPT, OTHER_SITE, SOURCE, Expectation

_HIDING = (404, 410, NO_ANSWER)


class Loss(enum.Enum):
    """How a change makes the answer to a request worse: by its status, the answering site, the
    certificate, by sending a file that the site withheld, or by naming no script to FastCGI.

    The value is the word that an author writes after the status to declare that this is intended.
    """

    OF_STATUS = ""
    OF_SITE = OTHER_SITE
    OF_CERTIFICATE = CERTIFICATE
    OF_SOURCE = SOURCE
    OF_SCRIPT = NO_SCRIPT


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A web server's sites before and after a change, from which to judge whether its answers have become
    worse.

    ``removed`` has the real paths of the deleted files.
    """

    old: Sites
    new: Sites
    removed: Collection[str] = ()
    expected: Sequence[Expectation] = ()
    has_real_backends: bool = False
    is_return: bool = False
    """The new files were in use before. Nothing is then a loss, but the declared URLs are still tested."""
    real_files: Mapping[Request, Request] = field(default_factory=dict)
    """Requests for files that the new directory lacks, or that the site withheld before.

    Each has the request for a sample, which stands for it in reports and declarations.
    """

    def undeclared_loss(self, request: Request, before: Answer, after: Answer) -> Loss | None:
        """Return how the answer to a request has become worse by the change.

        Returns None if it has not, or if a line of ``expected`` declares the new answer as intended.
        """
        loss = None if self.is_return else self._loss(request, before, after)
        url = self.real_files.get(request, request).url
        lines = (each for each in self.expected if loss and each.covers(url))
        status = _lost_status(before, after)
        is_declared = any(self._is(each, status) and Loss(each.word) is loss for each in lines)
        return None if is_declared else loss

    def meets(self, line: Expectation, answer: Answer) -> bool:
        """Whether an answer has the declared status: at once, after its redirects, or after a login."""
        statuses = (answer.status, answer.end, answer.after_login)
        return any(self._is(line, each) for each in statuses if each is not None)

    def _is(self, line: Expectation, status: int) -> bool:
        # A stub can only tell that a backend was asked, for the page or for a permission.
        if self.has_real_backends and line.answer == "200":
            return 200 <= status < 400
        if self.has_real_backends and line.answer == "401":
            return status in REFUSALS
        return line.answer == word_for(status)

    def _loss(self, request: Request, before: Answer, after: Answer) -> Loss | None:
        was_found = 200 in (before.end, before.after_login)
        if (was_found or before.end in _HIDING) and self._sends_withheld_file(request, before, after):
            return Loss.OF_SOURCE
        if not (before.is_served or before.is_refused) or after.is_maintenance or after.end == 429:
            return None
        if before.names_script and after.names_script is False:  # PHP then answers 200, with an empty page.
            return Loss.OF_SCRIPT
        if request in self.real_files:  # A page for all missing files does not replace one of them.
            is_missing = self.old.opens_file(request) and not 300 <= after.status < 400
            return Loss.OF_STATUS if was_found and is_missing else None
        if SAMPLE in request.path:  # The other requests show all but a missing directory.
            return Loss.OF_STATUS if was_found and _lost_status(before, after) == 404 else None
        old, new = self.old.site_of(request), self.new.site_of(request)
        if old and new and new.match > old.match:  # It is a new site.
            return None
        if old and (new is None or new.match < old.match or new.match is Match.DEFAULT):
            if old.file in self.removed:
                return None
            is_sent_on = bool(after.end_origin) and not after.leaves_host  # as by a default server to https
            if new and after.status and not is_sent_on and self._is_other_site(old, new, before, after):
                return Loss.OF_SITE
        is_broken = after.end in (NO_ANSWER, LOOP) or after.end >= 500
        if before.is_refused:
            # The path is only a sample of what was refused, so a missing file protects no other.
            is_missing = after.status == 404 and self.new.looks_for_file(request)
            is_open = 200 <= after.end < 300 or after.is_folder or is_missing
            # A login or an allowed address has let some visitors in. A site may refuse strangers with 404
            # or by hanging up instead of 403, but only while it exists.
            is_silent = after.end == NO_ANSWER or 400 <= after.end < 500
            still_refuses = before.end == 403 and is_silent and request.front_page in self.new.requests
            is_lost = is_open or not (after.is_refused or after.is_served or still_refuses)
        elif request in self.old.requests or any(each.url == request.url for each in self.expected):
            is_lost = not after.is_served
        else:  # A backend, or a page for all paths, does not prove that a new location has had visitors.
            is_lost = is_broken and after.end != NO_ANSWER
        if is_lost or _lost_status(before, after) != after.end:
            return Loss.OF_STATUS
        least = Fitness.UNTRUSTED if before.certificate is None else before.certificate
        return Loss.OF_CERTIFICATE if after.certificate is not None and after.certificate < least else None

    def _sends_withheld_file(self, request: Request, before: Answer, after: Answer) -> bool:
        """Whether the server now sends a file that it used to hide or pass to an application server.

        An example is the source code of a PHP script.
        """
        if request.path.endswith("/") or not (request in self.real_files or request in self.old.requests):
            return False
        is_file = after.etag not in ("", before.etag) if self.has_real_backends else not after.backend
        is_sent = is_file and 200 in (after.status, after.after_login)
        return is_sent and self.old.withholding_match(request) is not None and self.new.opens_file(request)

    def _is_other_site(self, old: Site, new: Site, before: Answer, after: Answer) -> bool:
        if old.marks:
            return old.marks.isdisjoint(new.marks)
        backends = (self.old.backends.get(before.backend), self.new.backends.get(after.backend))
        return new.match < old.match and before.backend != after.backend and backends[0] != backends[1]


def _lost_status(before: Answer, after: Answer) -> int:
    """Return the new status that an author must declare to accept a worse answer.

    Usually that is the final status after redirects. If the page worked after a login and no longer does, it
    is the status after the login.
    """
    if before.after_login is None or after.after_login is None:
        return after.end
    return (
        after.after_login
        if 200 <= before.after_login < 400 and not 200 <= after.after_login < 400
        else after.end
    )


def word_for(status: int) -> str:
    """Return an HTTP status as it is written in a list of expected answers: the number, "none" or "loop"."""
    return {NO_ANSWER: "none", LOOP: "loop"}.get(status, str(status))


def declaration(url: str, before: Answer, after: Answer, loss: Loss) -> str:
    """Return the line, "URL STATUS [WORD]", by which an author can declare that a worse answer is
    intended.
    """
    return f"{url} {word_for(_lost_status(before, after))} {loss.value}".rstrip()


def described(sites: Sites, request: Request, answer: Answer, loss: Loss | None = None) -> str:
    """Describe a web server's answer for a message, such as "301 to https://example.com, then 404".

    The text quotes no body or header of the response. With ``loss``, it also names a wrong site or
    certificate.
    """
    if answer.status == NO_ANSWER:
        return "no answer"
    text = str(answer.status)
    if answer.end == LOOP:
        return f"{text} in a loop"
    if answer.end_origin:
        text += f" to {answer.end_origin}, then {answer.end or 'no answer'}"
    if answer.is_folder:
        text += " for a directory without an index"
    if answer.backend:
        text += f" from {sites.backends.get(answer.backend, 'a backend')}"
    if loss is Loss.OF_SITE and (site := sites.site_of(request)):
        text += " by the default server" if site.match is Match.DEFAULT else " by another site"
    if loss is Loss.OF_SOURCE:
        text += " with the text of a file that was hidden or run before"
    if loss is Loss.OF_SCRIPT:
        text += " without SCRIPT_FILENAME"
    if loss is Loss.OF_CERTIFICATE:
        text += f" with {'a wrong' if answer.certificate == Fitness.WRONG else 'an untrusted'} certificate"
    return text
