"""Files that others edit too."""

from dataclasses import replace
from pathlib import Path

from etcd_agent import hookimpl
from tests.unit.agent.support import Host, configure, make_applier, snapshot, with_resource


def test_both_kinds_of_rollback_keep_the_lines_of_others(tmp_path: Path) -> None:
    config = configure(tmp_path, "[plugins.hosts]\nmanaged_block = true")
    template = replace(config.resources[0].templates[0], src="hosts:hosts.j2")
    host = Host(tmp_path, with_resource(config, templates=(template,), keys=("/hosts",)))

    def apply(name: str) -> str:
        host.revision += 1
        keys = snapshot({f"/app/hosts/{name}": "10.0.0.1"}, host.revision)
        return host.applier.run(host.resource, keys).kind

    class Editor:
        @hookimpl
        def agent_health(self) -> str | None:
            if not (tmp_path / "a.conf").exists() or "sick" not in host.text:
                return None
            (tmp_path / "a.conf").write_text(f"{host.text}10.0.0.8 during\n")
            return "sick"

    host.applier, _ = make_applier(host.config, Editor())
    assert [apply("first"), apply("second"), apply("sick")] == ["applied", "applied", "rolled_back"]
    assert "second" in host.text and "during" in host.text
    (tmp_path / "a.conf").write_text(f"{host.text}10.0.0.9 later\n")
    host.applier.roll_back(host.resource, 2)
    assert [word in host.text for word in ("first", "second", "during", "later")] == [True, False, True, True]
