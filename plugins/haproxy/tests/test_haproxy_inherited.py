"""The section `defaults` of the host holds where no key gives a value."""

import pytest

from tests.plugin_support import plugin_module, rendered, resource_of, snapshot_of


@pytest.mark.parametrize(
    ("main", "expected"),
    [
        ("defaults\n timeout connect 1s\n timeout server 9m\n", ["connect 5s"]),
        ("defaults a\n timeout server 9m\ndefaults b from a\n", ["connect 5s"]),
        ("defaults\n timeout server 9m\ndefaults\n", ["connect 5s", "server 30s"]),
        ("defaults\n# timeout server 1m\nbackend own\n timeout server 9m\n", ["connect 5s", "server 30s"]),
    ],
)
def test_timeouts(tmp_path, main, expected):
    (tmp_path / "a.cfg").write_text(main)
    resource, dest = resource_of("haproxy", {"conf": str(tmp_path)}), f"{tmp_path}/b.cfg"
    keys = {"/backends/db/servers/a": "127.0.0.1:1", "/backends/db/connect_timeout": "5s"}
    files = {dest: rendered("haproxy", resource, keys, "haproxy.cfg.j2").encode()}
    files |= plugin_module("haproxy").agent_adapt(resource, files, {}, snapshot_of(keys)).files
    lines = files[dest].decode().splitlines()
    assert [line.removeprefix("    timeout ") for line in lines if "timeout" in line] == expected


def test_a_folder_that_does_not_exist_yet_has_its_staged_files(tmp_path):
    staged = [f"{tmp_path}/conf.d/a.cfg"]
    assert plugin_module("haproxy.check").expanded(f"{tmp_path}/conf.d", staged) == staged


def adapted(folder, previous, **settings):
    """The file of a backend below a section `defaults` with a timeout, and the warnings."""
    (folder / "a.cfg").write_text("defaults\n timeout server 9m\n balance source\n")
    resource, dest = resource_of("haproxy", {"conf": str(folder), **settings}), f"{folder}/b.cfg"
    keys = {"/backends/db/servers/a": "127.0.0.1:1"}
    files = {dest: rendered("haproxy", resource, keys, "haproxy.cfg.j2").encode()}
    on_disk = {dest: previous} if previous else {}
    answer = plugin_module("haproxy").agent_adapt(resource, files, on_disk, snapshot_of(keys))
    return (files | answer.files)[dest], list(answer.warnings)


def test_one_setting_keeps_the_plugins_values_and_is_named_when_they_go(tmp_path):
    own, warnings = adapted(tmp_path, None, inherit_defaults=False)
    assert b"timeout server 30s" in own and b"balance roundrobin" in own and not warnings
    inheriting, (warning,) = adapted(tmp_path, own)
    assert "balance roundrobin, timeout server 30s" in warning and "inherit_defaults = false" in warning
    assert adapted(tmp_path, inheriting) == adapted(tmp_path, None) == (inheriting, [])
