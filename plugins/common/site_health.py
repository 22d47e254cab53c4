"""The health check of whole files: a site that answered before a change must not answer worse after it.

Only the requests that both the old and the new files call for are compared, so sites can come and go. An
agent that restarts in the middle of an apply has forgotten the old answers, and the check then passes.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from urllib.parse import urljoin, urlsplit

from etcd_agent import Applied, Problem, Resource

from . import asking
from .answers import Answer, Grade, Question

CLOSED = 0
"""The status of a connection that is closed without an answer."""
_BEFORE_S = 1.0
"""A request that is slower is not judged, so that a site that hangs delays no change."""
_MOST_REQUESTS = 200
_TRIES = 3


@dataclass(frozen=True, slots=True)
class SiteRequest:
    """A request to the site ``name``, whose block is in ``file``.

    ``stated`` gives the statuses with which the files refuse the request on purpose, as by a login.
    """

    name: str
    file: str
    stated: Callable[[], Collection[int]]


@dataclass(slots=True)
class _Memory:
    """``suspects``: the files of the latest checked changes. ``failed_revision``: of a failing change."""

    before: dict[Question, tuple[SiteRequest, Answer]] = field(default_factory=dict)
    suspects: deque[Collection[str]] = field(default_factory=lambda: deque(maxlen=4))
    failed_revision: int | None = None


_memories: defaultdict[str, _Memory] = defaultdict(_Memory)


def note_change(resource: Resource, files: Collection[str]) -> None:
    """Let the sites of these real paths come first, in case there are too many sites to ask them all."""
    _memories[resource.name].suspects.append(files)


def problems(resource: Resource, applied: Applied, requests: Mapping[Question, SiteRequest]) -> list[Problem]:
    """Before a change, note the answers. After it, return a problem for each site that answers worse."""
    memory = _memories[resource.name]
    # The files of an interrupted change are still on trial, and must not excuse themselves.
    if not applied.changed and memory.failed_revision != applied.revision:
        suspects = {file for files in list(memory.suspects) for file in files}
        first = sorted(requests, key=lambda each: (requests[each].file not in suspects, len(_path(each))))
        answers = asking.ask(first[:_MOST_REQUESTS], _BEFORE_S)
        memory.before = {question: (requests[question], answer) for question, answer in answers.items()}
        return []
    before = memory.before
    worse = {
        each: before[each][1] for each in before if each in requests and before[each][1].grade < Grade.ERROR
    }
    for _ in range(_TRIES):  # An upstream may have had a broken server before the change too.
        answers = asking.ask(worse, resource.health.timeout_s)
        worse = {
            each: now for each, now in answers.items() if _is_worse(each, *before[each], requests[each], now)
        }
    memory.failed_revision = applied.revision if worse and not applied.rollback else None
    by_site = {requests[each].name: each for each in sorted(worse, key=_path, reverse=True)}
    return [_problem(name, each, before[each][1], worse[each]) for name, each in sorted(by_site.items())]


def stated_statuses(words: Iterable[str]) -> set[int]:
    """Return the statuses below 500 among the words of a rule. An error is never taken as meant."""
    return {int(word) for word in words if len(word) == 3 and word.isdecimal() and int(word) < 500}


def _path(question: Question) -> str:
    return question.request.path if question.request else ""


def _is_worse(question: Question, old: SiteRequest, before: Answer, new: SiteRequest, now: Answer) -> bool:
    if now.is_maintenance or (now.grade is not Grade.GOOD and now.status in new.stated()):
        return False
    if before.status >= 400 and before.status in old.stated():  # Nobody knows what was behind the refusal.
        return Grade.ERROR <= now.grade < Grade.UNTRIED
    return now.is_worse_than(before) or (_is_loop(question, now) and not _is_loop(question, before))


def _is_loop(question: Question, answer: Answer) -> bool:
    """Whether the answer redirects to the URL of the request."""
    assert question.request is not None
    scheme, port = "https" if question.is_tls else "http", question.address.rpartition(":")[2]
    own = f"{scheme}://{question.request.host}:{port}{question.request.path}"
    try:
        url = urlsplit(urljoin(own, answer.location))
        target_port = url.port or (443 if url.scheme == "https" else 80)
    except ValueError:
        return False
    target = f"{url.scheme}://{url.hostname}:{target_port}{url.path}"
    return bool(answer.location) and not answer.sets_cookie and not url.query and target == own


def _problem(site: str, question: Question, before: Answer, now: Answer) -> Problem:
    text = f"redirects {question.request} to itself" if now.grade is Grade.GOOD else now.text
    advice = "; if that is meant, let a rule in the file give that status" * (400 <= now.status < 500)
    change = f"and answered {before.status} before{advice}"
    status = f"answers {now.status}" if now.status else "gives no answer"  # A sealed file may have the path.
    return Problem(
        f"{text} on {question.address}, {change}", site, check=site, public=f"{site}: {status}, {change}"
    )
