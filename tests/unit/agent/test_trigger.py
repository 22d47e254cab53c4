"""A resource with a trigger key is applied only when that key is put."""

from __future__ import annotations

from pathlib import Path

from etcd_agent.model.results import APPLIED, UNCHANGED, WRITTEN, Entry, Snapshot
from tests.unit.agent.support import Service, load_config, make_applier


def test_only_the_trigger_applies_the_keys(tmp_path: Path) -> None:
    head = '[resource]\nprefix = "/app"\nkeys = ["/a"]\ntrigger = "/go"\n'
    text = f'{head}[[template]]\nsrc = "a"\ndest = "{tmp_path}/a"'
    config = load_config(tmp_path, {"app": text}, {"a": '{{ getv("/a") }}'})
    (resource,) = config.resources
    assert resource.ranges == ("/app/a", "/app/go")
    service = Service()

    def run(revision: int, trigger: int | None, **options: bool) -> tuple[str, str]:
        """A new agent with ``/a`` of this revision, and the trigger as it was put at its own."""
        entries = {"/app/a": Entry(b"%d" % revision, revision)}
        entries |= {} if trigger is None else {"/app/go": Entry(b"", trigger)}
        outcome = make_applier(config, service)[0].run(resource, Snapshot(7, revision, entries), **options)
        return outcome.kind, (tmp_path / "a").read_text()

    assert run(1, None) == (APPLIED, "1"), "the first apply needs no trigger"
    assert run(2, None) == (UNCHANGED, "1")
    assert run(3, 3) == (APPLIED, "3")
    assert run(4, 3) == run(5, None) == (UNCHANGED, "3")
    assert run(6, 3, force=True) == (APPLIED, "6")
    assert run(7, 7, defer=True) == run(8, 7, defer=True) == (WRITTEN, "7")
    assert run(9, 7) == (APPLIED, "7"), "a delayed reload is done, without the later keys"
    assert service.reloads == 4
