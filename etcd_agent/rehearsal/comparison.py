"""Rehearses a web server with its old files and with its new files, and reports the difference."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass

from etcd_agent.rehearsal import launch
from etcd_agent.rehearsal.sites import Answer, Request, listeners_by_name, request_for
from etcd_agent.rehearsal.verdict import Change, declaration, described, word_for
from etcd_common.expected_answers import NAME

_MOST_LINES = 40
_MOST_NAMED = 3


@dataclass(frozen=True, slots=True)
class Report:
    """``refusal`` is one line, and "" if the change may go on. ``lines`` have the details."""

    refusal: str = ""
    lines: tuple[str, ...] = ()


def requests_of(change: Change, changed: Collection[str]) -> list[Request]:
    """Return what to ask: the declared URLs, then the sites of the ``changed`` files, then all others."""
    files = {**change.new.requests, **change.old.requests}
    listeners = listeners_by_name([*change.new.requests, *change.old.requests])
    declared = (request_for(listeners, *each.parts) for each in change.expected if not each.is_pattern)
    derived = sorted(files, key=lambda each: (files[each] not in changed, len(each.path)))
    return list(dict.fromkeys([*declared, *derived]))


def rehearse(
    change: Change, old: launch.Files, new: launch.Files, start_s: float, url_of: Callable[[Request], str]
) -> Report:
    """Compare the answers. ``url_of`` gives a request's URL for the report. Raises NoRehearsalError."""
    if change.old.program is None or change.new.program is None:
        raise launch.NoRehearsalError("the server runs in a container")
    requests = requests_of(change, new)
    if not requests:
        return Report(lines=tuple(_unasked(change, [], url_of)))
    listeners = listeners_by_name(change.old.requests)
    before = launch.answers(change.old.program(), old, listeners, requests, served=None, start_s=start_s)
    served = [at for at, answer in enumerate(before) if answer.is_served]
    listeners, asked = listeners_by_name(change.new.requests), requests[: len(before)]
    after = launch.answers(change.new.program(), new, listeners, asked, served=served, start_s=start_s)
    answers = dict(zip(requests, zip(before, after, strict=False), strict=False))
    losses, differences = _compared(change, answers, url_of)
    unmet = list(_unmet(change, answers))
    untried = [each for each in requests if not any(it.status for it in answers.get(each, ()))]
    lines = [*(f"! {text}" for text in [*losses, *unmet]), *(f"  {text}" for text in differences)]
    count = f"{len(losses) + len(differences)} of {len(answers)} requests get another answer"
    declarations = list(dict.fromkeys(losses.values()))[:_MOST_LINES]
    advice = [f"if the lines with ! are meant, add these to {NAME}:"] * bool(losses)
    advice += (f"  {line}" for line in declarations)
    refusal = next(iter(unmet), "")
    if losses:
        more = f", and {len(losses) - 1} more" if len(losses) > 1 else ""
        refusal = f"{next(iter(losses))}{more}; if that is meant, add `{declarations[0]}` to {NAME}"
    return Report(refusal, (count, *lines[:_MOST_LINES], *_unasked(change, untried, url_of), *advice))


def _compared(
    change: Change, answers: Mapping[Request, tuple[Answer, Answer]], url_of: Callable[[Request], str]
) -> tuple[dict[str, str], list[str]]:
    """Return the text of each loss with the line that would declare it, and the other differences."""
    losses, differences = {}, []
    for request, (before, after) in answers.items():
        loss, url = change.undeclared_loss(request, before, after), url_of(request)
        old, new = described(change.old, request, before), described(change.new, request, after, loss)
        text = f"{url}{' over IPv6' * (':' in request.listener.host)}: {old} -> {new}"
        if loss:
            losses[text] = declaration(url, after, loss)
        elif old != new:
            differences.append(text)
    return losses, differences


def _unmet(change: Change, answers: Mapping[Request, tuple[Answer, Answer]]) -> Iterator[str]:
    """Name each declared URL that gives the declared answer on none of its addresses."""
    for line in change.expected:
        found = [after for request, (_, after) in answers.items() if request.url == line.url]
        if found and not any(change.meets(line, each) for each in found):
            yield f"{line.url}: {word_for(found[0].end)}, but {NAME}:{line.number} expects {line.answer}"


def _unasked(change: Change, requests: list[Request], url_of: Callable[[Request], str]) -> Iterator[str]:
    """Name what had no time, has answered neither before nor after the change, or has no known request."""
    if names := [*dict.fromkeys(map(url_of, requests)), *change.new.unasked]:
        more = f" and {len(names) - _MOST_NAMED} more" if names[_MOST_NAMED:] else ""
        yield f"could not be asked: {', '.join(names[:_MOST_NAMED])}{more}"
