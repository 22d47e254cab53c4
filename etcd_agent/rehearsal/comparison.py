"""Rehearses a web server with its old files and with its new files, and reports the difference."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from urllib.parse import unquote_to_bytes

from etcd_agent.rehearsal import launch, real_files
from etcd_agent.rehearsal.sites import SAMPLE, Answer, Request, listeners_by_name, request_for
from etcd_agent.rehearsal.verdict import Change, Loss, declaration, described, word_for
from etcd_common.expected_answers import NAME, Expectation

_MOST_LINES = 40
_MOST_NAMED = 3


@dataclass(frozen=True, slots=True)
class Report:
    """``refusal`` is one line, and "" if the change may go on. ``lines`` have the details."""

    refusal: str = ""
    lines: tuple[str, ...] = ()


def requests_of(change: Change, changed: Collection[str], samples: Collection[Request] = ()) -> list[Request]:
    """Return the HTTP requests that compare a web server before and after a change, by priority.

    First come the URLs whose answers the author has declared. Then come new requests, ``samples``, and those
    that stem from the ``changed`` configuration files, and then the rest.
    """
    known = set(change.old.bypasses())
    bypasses = (each for each in change.new.bypasses() if each not in known)
    listeners = listeners_by_name([*change.new.requests, *change.old.requests])
    declared = (request_for(listeners, *each.parts) for each in _promises(change))
    untouched = {each for each, file in change.old.requests.items() if file not in changed}
    derived = sorted(
        [*change.new.requests, *change.old.requests, *bypasses, *samples],
        key=lambda each: (each in untouched, len(each.path)),
    )
    return list(dict.fromkeys([*declared, *derived]))


def _promises(change: Change) -> list[Expectation]:
    """Return those of the change's expected answers that a rehearsal must verify: the ones for concrete URLs.

    A line for a URL pattern or for a dummy file (``SAMPLE``) only allows an answer to become worse.
    """
    return [each for each in change.expected if not each.is_pattern and SAMPLE not in each.url]


def _moved_samples(change: Change) -> dict[Request, tuple[str, str]]:
    """Find the locations whose files the change serves from another directory.

    Returns the request for a dummy file (``SAMPLE``) in each, with the old and the new file that it leads to.
    A new location for a directory is left out if a backend had its requests, because that directory may be
    created later.
    """
    found = {}
    for request in dict.fromkeys([*change.old.samples(), *change.new.samples()]):
        if request.front_page in change.old.requests and request.front_page in change.new.requests:
            new = change.new.file_of(request)
            old = change.old.file_of(request) if new else None
            if new and old is not None and old != new and (old or not request.path.endswith(SAMPLE)):
                found[request] = old, new
    return found


def rehearse(
    change: Change,
    old: launch.Files,
    new: launch.Files,
    start_s: float,
    url_of: Callable[[Request], str],
    public: bytes,
    other_advice: str = "",
) -> Report:
    """Run private web servers with the ``old`` and the ``new`` files, and report how their answers differ.

    The report has a refusal if an answer gets worse without being declared, or differs from a declared one.
    ``other_advice`` then replaces the advice to declare the worse answer. Raises NoRehearsalError.

    ``start_s`` is the time that a server has to start. ``url_of`` gives a request's URL for the report. A
    host name or URL path that the server has sent may be a secret, so the report quotes it only if the
    ``public`` text has it too.
    """
    old_program, new_program = change.old.program, change.new.program
    if old_program is None or new_program is None:
        raise launch.NoRehearsalError("the server runs in a container")
    samples = _moved_samples(change)
    at_risk, unsearched = real_files.at_risk(change, samples, new)
    named = {each: sample for each, sample in at_risk.items() if each not in change.old.requests}
    change = replace(change, real_files=named)
    requests = requests_of(change, new, [*samples, *named])
    if not requests:
        return Report(lines=tuple(_unasked(change, [], url_of)))
    listeners = listeners_by_name(change.old.requests)
    program = replace(old_program(), sample_files=[file for file, _ in samples.values()])
    before = launch.answers(program, old, listeners, requests, served=None, start_s=start_s)
    served = [at for at, answer in enumerate(before) if answer.is_served]
    listeners, asked = listeners_by_name(change.new.requests), requests[: len(before)]
    after = before
    if new != old:  # Otherwise only the declarations have changed.
        program = replace(new_program(), sample_files=[file for _, file in samples.values()])
        after = launch.answers(program, new, listeners, asked, served=served, start_s=start_s)
    answers = dict(zip(requests, zip(before, after, strict=False), strict=False))
    losses, differences = _compared(change, answers, samples, url_of, public)
    unmet = list(_unmet(change, answers))
    untried = [each for each in requests if not any(it.status for it in answers.get(each, ()))]
    untried = [named.get(each, each) for each in (*untried, *unsearched)]
    lines = [*(f"! {text}" for text in [*losses, *unmet]), *(f"  {text}" for text in differences)]
    count = f"{len(losses) + len(differences)} of {len(answers)} requests get another answer"
    declarations = list(dict.fromkeys(losses.values()))[:_MOST_LINES]
    advice = [f"if the lines with ! are meant, add these to {NAME}:"] * bool(losses)
    advice += (f"  {line}" for line in declarations)
    refusal = next(iter(unmet), "")
    if losses and other_advice:
        refusal, advice = f"{other_advice}: {next(iter(losses))}", []
    elif losses:
        more = f", and {len(losses) - 1} more" if len(losses) > 1 else ""
        refusal = f"{next(iter(losses))}{more}; if that is meant, add `{declarations[0]}` to {NAME}"
    return Report(refusal, (count, *lines[:_MOST_LINES], *_unasked(change, untried, url_of), *advice))


def _compared(
    change: Change,
    answers: Mapping[Request, tuple[Answer, Answer]],
    moved: Collection[Request],
    url_of: Callable[[Request], str],
    public: bytes,
) -> tuple[dict[str, str], list[str]]:
    """Describe the differences between the old and the new answer to each request, in two collections.

    The first maps the text on each answer that got worse to the line that would declare this as intended. The
    second lists the other differences. ``moved`` has the requests that now lead to another directory.
    ``url_of`` and ``public`` are as for ``rehearse``.
    """
    losses, differences, lost = {}, {}, set()
    for request, (before, after) in answers.items():
        shown = change.real_files.get(request, request)
        loss, url = change.undeclared_loss(request, before, after), url_of(shown)
        old, new = described(change.old, request, before), described(change.new, request, after, loss)
        was, now = _particulars(shown, before, after, public)
        is_moved = request in moved and 200 in (before.end, before.after_login) and old == new and not was
        if is_moved:
            now = " (another directory)"
        elif loss is Loss.OF_STATUS and shown != request:
            now += " (the new directory lacks a file of the old one)"
        text = f"{url}{' over IPv6' * (':' in request.listener.host)}: {old}{was} -> {new}{now}"
        if loss:
            losses[text] = declaration(url, before, after, loss)
            lost.add(shown)
        elif is_moved or ((old != new or now) and SAMPLE not in shown.path):
            differences[shown] = text
    return losses, [text for request, text in differences.items() if request not in lost]


def _particulars(request: Request, before: Answer, after: Answer, public: bytes) -> tuple[str, str]:
    """Return remarks to append to the old and the new status in a report, such as " (to https://a.com/)".

    They show a changed status after a login, redirect target, URL path at the backend, or file. Host names
    and URL paths are hidden unless the request or the ``public`` text has them.
    """

    def quoted(url: str) -> str:
        scheme, host, path = re.findall(r"(?s)\A(https?://|)([^/]*)(.*)", url)[0]
        host = host if host == request.host or host.encode() in public else "..."
        path = path if path == request.path or unquote_to_bytes(path) in public else "/..."
        return f"{scheme}{host}{path}"

    def notes(form: str, old: str, new: str) -> tuple[str, str]:
        return f" ({form.format(old)})" * bool(old), f" ({form.format(new)})"

    if before.after_login and after.after_login and before.after_login != after.after_login:
        return notes("{} after a login", word_for(before.after_login), word_for(after.after_login))
    if after.target and after.target != before.target:
        return notes("to {}", quoted(before.target), quoted(after.target))
    if before.backend_path and after.backend_path and before.backend_path != after.backend_path:
        return notes("as {}", quoted(before.backend_path), quoted(after.backend_path))
    is_other_file = before.etag and after.etag and before.etag != after.etag and before.end == after.end
    return "", " (another file)" if is_other_file else ""


def _unmet(change: Change, answers: Mapping[Request, tuple[Answer, Answer]]) -> Iterator[str]:
    """Yield a message for each URL that does not give its declared answer after the change.

    One of the server's addresses with that answer is enough. ``answers`` has the old and the new answers.
    """
    for line in _promises(change):
        found = [after for request, (_, after) in answers.items() if request.url == line.url]
        if found and not any(change.meets(line, each) for each in found):
            yield f"{line.url}: {word_for(found[0].end)}, but {NAME}:{line.number} expects {line.answer}"


def _unasked(change: Change, requests: list[Request], url_of: Callable[[Request], str]) -> Iterator[str]:
    """Yield one line that names what the rehearsal could not test, or nothing if it has tested everything.

    The line has the URLs of ``requests``, and the sites and locations for which no request is known.
    """
    if names := [*dict.fromkeys(map(url_of, requests)), *change.new.unasked]:
        more = f" and {len(names) - _MOST_NAMED} more" if names[_MOST_NAMED:] else ""
        yield f"could not be asked: {', '.join(names[:_MOST_NAMED])}{more}"
