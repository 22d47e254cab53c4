"""Finds the files on this host that a change may lose or give away, so that a rehearsal can ask for them.

The name of a file may be all that protects it. So each request comes with that for the sample file of its
location, which stands for it in reports and declarations.
"""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache
from urllib.parse import quote

from etcd_agent.containers import surroundings
from etcd_agent.rehearsal.launch import Files
from etcd_agent.rehearsal.sites import SAMPLE, Match, Request
from etcd_agent.rehearsal.verdict import Change

_MOST_FILES = 20_000
_MOST_LISTING_BYTES = 4 << 20
_MOST_ASKED = 3
_SEARCH_S = 4.0

_Listing = Callable[[str], Collection[str]]


def at_risk(
    change: Change, moved: Mapping[Request, tuple[str, str]], files: Files
) -> tuple[dict[Request, Request], list[Request]]:
    """Find files on this host that a change may stop serving or newly expose, a few for each location.

    Returns two things. The first maps the request for each file to a request for a dummy file (``SAMPLE``),
    which reports show instead. The second lists the dummy requests of the locations that there was no time to
    search.

    ``moved`` has the dummy requests that the change leads to another file, each with its old and new file.
    ``files`` are the new configuration files.
    """
    listing, deadline_s = cache(_files_below), time.monotonic() + _SEARCH_S
    searches = itertools.chain(_withheld(change, listing, files), _missing(change, moved, listing, files))
    old_samples = cache(change.old.samples)
    found: dict[Request, Request] = {}
    left_out = []
    for sample, requests in searches:
        if time.monotonic() > deadline_s:
            left_out.append(sample)
            continue
        # Files that a rule denies must not use up the few requests.
        likely = sorted(requests, key=lambda it: -sum(s.looks_for_file(it) for s in (change.old, change.new)))
        for request in likely[:_MOST_ASKED]:
            found.setdefault(request, _nearest(request, [sample, *old_samples()]))
    return found, left_out


def _nearest(request: Request, samples: Iterable[Request]) -> Request:
    """Return the request for a dummy file, among ``samples``, that best stands for ``request`` in a report.

    That is the one with the longest URL path that fits; the first one always counts as fitting. A declaration
    for so specific a URL excuses the fewest other files.
    """

    def stands_for_it(sample: Request) -> bool:
        start, _, end = sample.path.partition(SAMPLE)
        is_alike = request.path.startswith(start) and request.path.endswith(end)
        return is_alike and sample.front_page == request.front_page

    first, *others = samples
    return max([first, *filter(stands_for_it, others)], key=lambda sample: len(sample.path))


def _withheld(change: Change, listing: _Listing, files: Files) -> Iterator[tuple[Request, Iterable[Request]]]:
    """Find the files that the site used to hide or pass to an application server, and would now send.

    Yields the request for a dummy file in each location, with the requests for such files there. A new
    location, as for images, may take files from an application that got all URLs below a prefix. ``listing``
    lists a directory on disk, and ``files`` are the files of the change.
    """

    def search(sample: Request, folder: str, least: Match) -> Iterator[Request]:
        added = (path for path, state in files.items() if state and path.startswith(f"{folder}/"))
        for request, path in _requests(sample, folder, [*added, *listing(folder)]):
            match = change.old.withholding_match(request)
            is_withheld = match is not None and match >= least
            if is_withheld and files.get(path, True) and change.new.file_of(request) == path:
                yield request

    known = set(change.old.samples())
    for sample in dict.fromkeys(change.new.samples()):
        rules = change.old.withholding_rules(sample)
        if rules and rules != change.new.withholding_rules(sample) and (file := change.new.file_of(sample)):
            least = Match.DEFAULT if sample in known else Match.PATTERN
            yield sample, search(sample, os.path.dirname(file), least)


def _missing(
    change: Change, moved: Mapping[Request, tuple[str, str]], listing: _Listing, files: Files
) -> Iterator[tuple[Request, Iterable[Request]]]:
    """Find the files that would no longer be served, because a location's new directory lacks them.

    Yields each request of ``moved``, which stands for one location, with the requests for such files there.
    ``listing`` lists a directory on disk, and ``files`` are the files of the change.
    """

    def search(sample: Request, old_folder: str, new_folder: str) -> Iterator[Request]:
        for request, path in _requests(sample, old_folder, listing(old_folder)):
            new = change.new.file_of(request) if change.old.file_of(request) == path else None
            if new and not (files.get(new) or new in listing(new_folder) or os.path.isfile(new)):
                yield request

    for sample, (old, new) in moved.items():
        if os.path.isabs(new):
            yield sample, search(sample, os.path.dirname(old), os.path.dirname(new))


def _requests(sample: Request, folder: str, paths: Iterable[str]) -> Iterator[tuple[Request, str]]:
    """Yield (HTTP request, file path) for each of the files ``paths`` below the directory ``folder``.

    ``sample`` is a request for a file directly in ``folder``, and so shows at which URL that is served.
    """
    start = sample.path.rpartition("/")[0]
    for path in paths:
        yield sample._replace(path=start + quote(os.fsencode(path.removeprefix(folder)))), path


def _files_below(folder: str) -> Collection[str]:
    """Return the paths of up to ``_MOST_FILES`` files below a directory; none if its path is relative."""
    if not os.path.isabs(folder):
        return ()
    paths = (os.path.join(top, name) for top, _, names in os.walk(folder) for name in sorted(names))
    if surroundings.is_hidden(folder):
        command = ("find", "-H", folder, "-xtype", "f")
        done = surroundings.run_with_hidden_files(command, _SEARCH_S, most_bytes=_MOST_LISTING_BYTES)
        paths = (line for line in done.output.splitlines() if line.startswith(f"{folder}/"))
    return dict.fromkeys(itertools.islice(paths, _MOST_FILES))
