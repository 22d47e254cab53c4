"""The rules that compare the servers of a changed upstream with the servers in use. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import lru_cache

from etcd_agent import Target

from .answers import Answer, Grade, Question, Request

PROTOCOL = "protocol"
CHECK = "check"
"""The name of the proxy's own check, among a target's requests and its settings."""
_SAMPLE = 8
_MAINTENANCE = 503

Answers = Mapping[Question, Answer]


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """How a proxy uses a server. ``is_opaque``: in a way that the agent lacks, such as the PROXY protocol."""

    is_backup: bool = False
    is_tls: bool = False
    tls_name: str = ""
    is_opaque: bool = False
    is_checked: bool = False
    check_port: str = ""
    is_check_tls: bool = False


def with_requests(
    target: Target, requests: Mapping[str, Request], options: Mapping[str, ServerOptions]
) -> Target:
    """Return the target with its requests by name, and the options of its servers."""
    dumped = {name: request.dump() for name, request in requests.items()}
    settings = {f"options of {server}": text for server, each in options.items() if (text := _dumped(each))}
    if CHECK in dumped:  # A wrong check takes all servers out, so a new check is a change of the target.
        settings[CHECK] = dumped[CHECK]
    return replace(target, settings={**target.settings, **settings}, requests=dumped)


@lru_cache(maxsize=1 << 10)
def _dumped(options: ServerOptions) -> str:
    """Return the options that are set as JSON, for a probe target's settings; "" if none is set."""
    given = {name: value for name, value in asdict(options).items() if value}
    return json.dumps(given) if given else ""


def connections(target: Target, server: str) -> list[Question]:
    """Return a question without a request for each address of a server; none if its name does not resolve."""
    may_be_mysql = target.settings.get(PROTOCOL) == "tcp"
    return [Question(each, may_be_mysql=may_be_mysql) for each in target.settings.get(server, server).split()]


def answer_of(questions: Iterable[Question], answers: Answers) -> Answer:
    """Return the worst answer of those addresses of one server that accept connections.

    A name such as localhost often has an address of IPv6 on which nothing listens.
    """
    found = [answers[each] for each in questions] or [
        Answer(Grade.NO_CONNECTION, "the name does not resolve")
    ]
    connected = (each for each in found if each.grade < Grade.NO_CONNECTION)
    return max(connected, key=lambda each: each.grade, default=found[0])


@dataclass(frozen=True, slots=True)
class Comparison:
    """An upstream as it is in use, and as a change would leave it.

    Each server in ``changed`` must pass. So must one of those in ``remaining``, if there are any.
    """

    old: Target
    new: Target
    changed: Sequence[str]
    remaining: Sequence[str]
    references: Sequence[str]
    best_fault: Grade = Grade.BAD_REDIRECT
    """The best answer that can still hold a change back."""

    @classmethod
    def of_change(cls, old: Target, new: Target) -> Comparison:
        """Compare what a person has changed. Registered instances have checks of their own."""
        is_same_check = old.settings.get(CHECK) == new.settings.get(CHECK)
        kept = {
            each for each in old.addresses if is_same_check and _options(old, each) == _options(new, each)
        }
        exempt = {*kept, *old.drained, *(new.registrations.keys() - set(old.addresses))}
        changed = [server for server in new.addresses if server not in exempt]
        removed = set(old.addresses).difference(new.addresses, old.registrations, new.drained)
        is_replaced = any(not _options(new, server).is_backup for server in changed)
        return cls(old, new, changed, _sample(new) if removed and not is_replaced else (), _sample(old))

    @classmethod
    def of_switch(cls, old: Target, new: Target, *, is_new_route: bool = False) -> Comparison:
        """Compare two upstreams, of which the new one is to get the clients of the old one.

        A new route is meant to answer differently, so only its errors count.
        """
        switch = cls(old, new, (), _sample(new), _sample(old))
        return replace(switch, best_fault=Grade.ERROR) if is_new_route else switch

    def first_questions(self) -> Iterator[Question]:
        """Yield the questions for the new servers."""
        for server in (*self.changed, *self.remaining):
            for name in self._requests:
                yield from self._questions(self.new, server, name)

    def second_questions(self, answers: Answers) -> Iterator[Question]:
        """Yield the questions for the servers in use. A good answer needs no comparison."""
        for server in (*self.changed, *self.remaining):
            for name, answer in self._doubtful(server, answers):
                if not self._is_new_and_dead(server, answer):
                    for reference in self._references(server):
                        yield from self._questions(self.old, reference, name)

    def faults(self, answers: Answers) -> dict[str, str]:
        """Return the cause for each server that holds the change back."""
        changed = {server: cause for server in self.changed if (cause := self._fault(server, answers))}
        remaining = {server: self._fault(server, answers) for server in self.remaining}
        return changed | (remaining if all(remaining.values()) else {})

    def errors(self, answers: Answers) -> dict[str, str]:
        """Return a warning for each changed server with an error, given that there are no ``faults``."""
        return {
            server: f"{answer.text}, and no server in use does better"
            for server in self.changed
            for _, answer in self._doubtful(server, answers)
            if answer.grade in (Grade.ERROR, Grade.NO_HTTP) or answer.status >= 500
        }

    @property
    def _requests(self) -> Sequence[str]:
        """The names of the requests; "" stands for a mere connection."""
        return list(self.new.requests) or [""]

    def _fault(self, server: str, answers: Answers) -> str:
        for name, answer in self._doubtful(server, answers):
            if self._is_new_and_dead(server, answer):
                return answer.text
            asked = (self._questions(self.old, each, name) for each in self._references(server))
            better = [each for old in asked if answer.is_worse_than(each := answer_of(old, answers))]
            if better and better[0].status and answer.grade < Grade.NO_CONNECTION:
                return f"{answer.text}, where a server in use answers {better[0].status}"
            if better:
                return answer.text
        return ""

    def _is_new_and_dead(self, server: str, answer: Answer) -> bool:
        return answer.grade is Grade.NO_CONNECTION and server not in self.old.addresses

    def _doubtful(self, server: str, answers: Answers) -> Iterator[tuple[str, Answer]]:
        """Yield the answers of a new server that are not good, each with the name of its request."""
        for name in self._requests:
            answer = answer_of(self._questions(self.new, server, name), answers)
            is_apology = answer.status == _MAINTENANCE and _options(self.new, server).is_backup
            if answer.grade >= self.best_fault and not is_apology:
                yield name, answer

    def _references(self, server: str) -> Sequence[str]:
        """Return the servers to compare with. A server with new options is compared with itself."""
        return [server] if server in self.old.addresses and server not in self.remaining else self.references

    def _questions(self, target: Target, server: str, name: str) -> list[Question]:
        """Return a request as the proxy sends it to a server, with the old or with the new files."""
        plain, options = connections(target, server), _options(target, server)
        if not name or (name == CHECK and not (options.is_checked and CHECK in target.requests)):
            return plain
        if options.is_opaque:  # As a reference, its mere connection must not count as a page.
            return plain if target is self.new else []
        request = Request.load(target.requests.get(name) or self.new.requests[name])
        addresses, is_tls = [each.address for each in plain], options.is_tls
        if name == CHECK:
            is_tls = options.is_check_tls
            if options.check_port:
                addresses = [f"{each.rpartition(':')[0]}:{options.check_port}" for each in addresses]
        return [
            Question(each, request, is_tls, options.tls_name, follows_redirects=name != CHECK)
            for each in addresses
        ]


def _options(target: Target, server: str) -> ServerOptions:
    return ServerOptions(**json.loads(target.settings.get(f"options of {server}", "{}")))


def _sample(target: Target) -> Sequence[str]:
    """Return some of the servers that get the clients. A backup may answer anything with an apology."""
    servers = [each for each in target.addresses if not _options(target, each).is_backup] or target.addresses
    return servers[:: len(servers) // _SAMPLE + 1]
