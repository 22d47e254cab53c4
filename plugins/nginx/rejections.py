"""Lets nginx itself judge the answer of a server whose headers are large or irregular.

nginx answers 502 for such a server, and then rests it, so a health check can miss it. For the probe, a
private nginx with the buffer size of the site passes the same request to that one server.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from etcd_agent import Probe, ProbeResult, Target, idle, surroundings

from ..common import asking
from ..common.answers import Answer, Grade, Question, Request
from . import grammar
from .invocation import built_with, has_error_log_option

_MOST_SERVERS = 32
_POLL_S = 0.005
_REJECTED = 502
_MODULES = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@dataclass(slots=True)
class Trial:
    """The trials of one probe. ``find_binary`` gives the path of the host's nginx."""

    find_binary: Callable[[], str]
    timeout_s: float
    _untried: set[str] = field(default_factory=set)

    def review(self, answers: Mapping[Question, Answer]) -> dict[Question, Answer]:
        """Return the answers, with an error in place of each that nginx rejects."""
        unusual = {
            question: replace(question.request, path=answer.unusual_path)
            for question, answer in answers.items()
            if question.request and answer.unusual_path and answer.grade < Grade.ERROR
        }
        causes = self._causes(dict(list(unusual.items())[:_MOST_SERVERS])) if unusual else {}
        self._untried.update(question.address for question in unusual.keys() - causes.keys())
        return dict(answers) | {
            question: Answer(
                Grade.ERROR, f"nginx rejects its answer to {unusual[question]} ({cause})", _REJECTED
            )
            for question, cause in causes.items()
            if cause
        }

    def with_warning(self, probe: Probe, target: Target) -> Probe:
        """Return a target's probe, which names the servers that nginx could not try."""
        names = [
            each for each in target.addresses if self._untried & {*target.settings.get(each, each).split()}
        ]
        if not names or probe.cause or probe.result is not ProbeResult.WORKS:
            return probe
        cause = "its headers are large or irregular, and it could not be tried whether nginx takes them"
        return replace(probe, address=", ".join(names), cause=cause)

    def _causes(self, requests: Mapping[Question, Request]) -> dict[Question, str]:
        """Return why nginx rejects each server, or "". A server that could not be tried is missing."""
        if surroundings.container():
            return {}
        try:
            with tempfile.TemporaryDirectory(prefix="nginx-probe-") as folder:
                return self._ask_through_nginx(Path(folder), requests)
        except OSError:
            return {}

    def _ask_through_nginx(self, folder: Path, requests: Mapping[Question, Request]) -> dict[Question, str]:
        binary = self.find_binary()
        places = {question: folder / str(number) for number, question in enumerate(requests)}
        sites = [_site(question, requests[question], place) for question, place in places.items()]
        (folder / "conf").write_text(_configuration(binary, folder, sites), errors="surrogateescape")
        # timeout ends nginx even if the agent is killed.
        command = ["timeout", f"{4 * self.timeout_s:g}", binary, "-p", str(folder), "-c", f"{folder}/conf"]
        command += ("-e", os.devnull) * has_error_log_option(binary)
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as nginx:
            try:
                while nginx.poll() is None and not (folder / "pid").exists():
                    with idle():
                        time.sleep(_POLL_S)
                through = {each: Question(f"unix:{place}", requests[each]) for each, place in places.items()}
                answers = asking.ask(through.values(), self.timeout_s)
            finally:
                nginx.terminate()
        causes = {each: _cause(answers[through[each]], place) for each, place in places.items()}
        return {question: cause for question, cause in causes.items() if cause is not None}


def _cause(answer: Answer, place: Path) -> str | None:
    """Return why nginx has rejected an answer; "" if it has passed it on, and None if it has got none."""
    if answer.status != _REJECTED:
        return "" if answer.status else None
    log = place.with_suffix(".log").read_bytes()
    if b"upstream sent too big header" in log:
        return "the headers exceed proxy_buffer_size"
    return "a header is invalid" if b"upstream sent" in log else None


def _site(question: Question, request: Request, place: Path) -> str:
    """Return an upstream with one server, and a site for it on the socket ``place``."""
    lines = [
        f"listen {grammar.quoted(f'unix:{place}')}",
        f"error_log {grammar.quoted(f'{place}.log')}",
        "proxy_set_header Host $http_host",
    ]
    if request.buffer_size:
        lines += (f"proxy_buffer_size {request.buffer_size}", f"proxy_buffers 8 {request.buffer_size}")
    if question.tls_name:
        lines += ("proxy_ssl_server_name on", f"proxy_ssl_name {grammar.quoted(question.tls_name)}")
    upstream = f"upstream u{place.name} {{ server {grammar.quoted(question.address)}; }}"
    location = f"location / {{ proxy_pass {'https' if question.is_tls else 'http'}://u{place.name}; }}"
    return f"{upstream}\nserver {{ {'; '.join(lines)}; {location} }}\n"


def _configuration(binary: str, folder: Path, sites: Sequence[str]) -> str:
    """Return the main file of a single process that writes only into ``folder``."""
    built = (name for name in _MODULES if built_with(binary, f"without-http_{name}_module") is None)
    paths = "".join(f"{name}_temp_path {grammar.quoted(f'{folder}/{name}')};\n" for name in built)
    user = "" if os.geteuid() else "user root;"  # Otherwise nginx hands its folders to another user.
    main = f"daemon off; master_process off; {user} error_log stderr; pid {grammar.quoted(f'{folder}/pid')};"
    return f"{main}\nevents {{}}\nhttp {{\naccess_log off;\n{paths}{''.join(sites)}}}\n"
