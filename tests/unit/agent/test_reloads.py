"""Reloads of one service: never two at a time, a common one for all that wait, and separate failures."""

from __future__ import annotations

import json
import threading
from pathlib import Path

import pytest

from etcd_agent.apply.service.reloads import Reloads, services_of
from etcd_agent.errors import ReloadError
from etcd_agent.model.results import Applied, State
from etcd_agent.model.settings import Reload, Resource
from tests.unit.agent.live import MemoryStore, running
from tests.unit.agent.support import load_config
from tests.waiting import WAIT_S, wait_until


def resource(name: str, reload: Reload, **plugins: dict[str, object]) -> Resource:
    return Resource(name, f"{name}.toml", "", ("/a",), (), reload=reload, plugins=plugins)


class Service:
    """Each reload waits until ``let`` is called, and records its resources."""

    def __init__(self) -> None:
        self.reloads = Reloads()
        self.begun: list[Applied] = []
        self.sharing: list[str] = []
        self.refuses: set[str] = set()
        self.results: dict[str, str | None] = {}
        self._turns = threading.Semaphore(0)
        self._threads: list[threading.Thread] = []

    def let(self, count: int = 1) -> None:
        self._turns.release(count)

    def reload(self, applied: Applied) -> str:
        self.begun.append(applied)
        assert self._turns.acquire(timeout=WAIT_S)
        if self.refuses & set(applied.files):
            raise ReloadError("refused")
        return f"reload {len(self.begun)}"

    def start(self, each: Resource) -> None:
        """Start a pass of a resource, up to its reload."""
        applied = Applied(1, (f"/{each.name}",), (f"/{each.name}",), resources=(each.name,))

        def run() -> None:
            try:
                self.results[each.name] = self.reloads.run(
                    each, applied, self.reload, lambda: self.sharing.append(each.name)
                )
            except ReloadError as error:
                self.results[each.name] = str(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        self._threads.append(thread)

    def waiting(self) -> int:
        """The number of resources that wait for a reload that has not started."""
        return sum(len(each.applied.resources) for each in self.reloads._coming.values())

    def join(self) -> None:
        for thread in self._threads:
            thread.join(WAIT_S)
            assert not thread.is_alive()


@pytest.fixture
def service() -> Service:
    return Service()


def test_waiting_resources_share_the_next_reload(service: Service) -> None:
    for name in "abc":
        service.start(resource(name, Reload(unit="web.service" if name == "b" else "web")))
        wait_until(lambda name=name: len(service.begun) + service.waiting() == ord(name) - 96)  # type: ignore[misc]
    assert len(service.begun) == 1, "the others wait"
    service.let(2)
    service.join()
    assert [each.resources for each in service.begun] == [("a",), ("b", "c")]
    assert service.begun[1].changed == ("/b", "/c")
    assert service.results == {"a": "reload 1", "b": "reload 2", "c": "reload 2"}


def test_a_failure_is_not_shared(service: Service) -> None:
    service.refuses = {"/b"}
    for count, name in enumerate("abc", 1):
        service.start(resource(name, Reload(cmd="reload web")))
        wait_until(lambda count=count: len(service.begun) + service.waiting() == count)  # type: ignore[misc]
    service.let(3)
    service.join()
    assert service.results == {"a": "reload 1", "b": "refused", "c": "reload 3"}


@pytest.mark.parametrize(
    "reload", [Reload(), Reload(cmd=("load", "{{dest}}"))], ids=["plugin", "its own file"]
)
def test_a_reload_that_depends_on_the_resource_is_run_for_each(service: Service, reload: Reload) -> None:
    first, second = (resource(name, reload, nginx={"conf": "/x"}) for name in "ab")
    service.start(first)
    wait_until(lambda: service.begun)
    service.start(second)
    service.start(resource("c", Reload(), nginx={"conf": "/another"}))
    wait_until(lambda: len(service.begun) == 2, "another service does not wait")
    assert {each.resources for each in service.begun} == {("a",), ("c",)}
    service.let(3)
    service.join()
    assert service.begun[2].resources == ("b",)


def test_names_of_services() -> None:
    assert services_of(resource("a", Reload(cmd=("web", "-s")))) == services_of(
        resource("b", Reload(cmd="web -s"))
    )
    assert services_of(resource("a", Reload(cmd="x", action="none"))) == ()


def test_commands_never_overlap_and_get_the_names_of_all_their_resources(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "reload").write_text(
        f"""cd {tmp_path}
mkdir lock || echo overlap >> overlaps
printf '%s\\t%s\\n' "$AGENT_RESOURCE" "$AGENT_CHANGED_FILES" >> reloads
while [ ! -e go ]; do sleep 0.01; done
rmdir lock
"""
    )
    names = [f"r{number}" for number in range(6)]
    resources = {
        name: f"""[template]
contents = '{{{{ getv("/a") }}}}'
dest = "{tmp_path}/{name}.conf"
keys = ["/a"]
reload_cmd = "sh {tmp_path}/reload"
"""
        for name in names
    }
    store = MemoryStore()
    store.put({"/a": "1"})
    with running(monkeypatch, load_config(tmp_path, resources, {}), store) as live:
        coming = live.agent._reloads._coming
        wait_until(
            lambda: sum(len(each.applied.resources) for each in coming.values()) == 5, "all but one wait"
        )
        (tmp_path / "go").touch()
        for name in names:
            live.wait(name, state=State.APPLIED)
    assert not (tmp_path / "overlaps").exists()
    lines = [line.split("\t") for line in (tmp_path / "reloads").read_text().splitlines()]
    assert sorted(name for served, _ in lines for name in served.split()) == names and len(lines) == 2
    assert sorted(path for _, changed in lines for path in json.loads(changed)) == [
        f"{tmp_path}/{name}.conf" for name in names
    ]


def test_one_transaction_causes_one_named_reload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The check of ``b`` ends only after ``a`` is written; ``c`` has no change, and ``d`` fails."""
    wait = f"until grep -q $(cat $AGENT_SRC) {tmp_path}/a; do sleep 0.05; done"
    texts = {"a": '{{ getv("/v") }}', "b": '{{ getv("/v") }}', "c": "same", "d": '{{ getv("/v/none") }}'}
    resources = {
        name: f'[resource]\nkeys = ["/v"]\n[[template]]\nsrc = "{name}"\ndest = "{tmp_path}/{name}"\n'
        f'[reload]\nuse = "web"\n[check]\ncmd = "{wait if name == "b" else "true"}"'
        for name in texts
    }
    head = f'[reloads.web]\ncmd = "echo $AGENT_REVISION $AGENT_RESOURCE >> {tmp_path}/log"'
    store = MemoryStore()
    store.put({"/v": "one"})
    with running(monkeypatch, load_config(tmp_path, resources, texts, head), store) as live:
        for name in "abc":
            live.wait(name, state=State.APPLIED, revision=2)
        store.put({"/v": "two"})
        for name in "ab":
            live.wait(name, state=State.APPLIED, revision=3)
    lines = (tmp_path / "log").read_text().splitlines()
    assert [sorted(line.split()) for line in lines if line.startswith("3")] == [["3", "a", "b"]]


def test_only_a_resource_that_shares_a_reload_prepares_for_it_and_before_it_begins(service: Service) -> None:
    for count, name in enumerate("abc", 1):
        service.start(resource(name, Reload(unit="web")))
        wait_until(lambda count=count: len(service.begun) + service.waiting() == count)  # type: ignore[misc]
    assert service.sharing == ["c"] and len(service.begun) == 1
    service.let(2)
    service.join()
