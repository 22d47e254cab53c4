"""Links and folders of other users must not determine which file is written or which program runs."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from etcd_agent.disk import paths
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_agent.hooks.loader import BROKEN, LOADED, PluginSet
from etcd_agent.model.results import APPLIED
from etcd_agent.model.settings import PluginsConfig
from tests.unit.agent.live import MemoryStore, running
from tests.unit.agent.support import Host, configure, load_config
from tests.waiting import wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")

STRANGER = 12345
PLUGIN = "from etcd_agent import hookimpl\n@hookimpl\ndef agent_event(event): ...\n"


def link(path: Path, target: Path, uid: int = STRANGER) -> None:
    path.symlink_to(target)
    os.lchown(path, uid, uid)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.fixture
def victim(tmp_path: Path) -> Path:
    path = tmp_path / "private/victim"
    path.parent.mkdir()
    path.write_text("keep")
    return path


@pytest.fixture
def theirs(tmp_path: Path) -> Path:
    """A folder of another user."""
    path = tmp_path / "theirs"
    path.mkdir()
    os.chown(path, STRANGER, STRANGER)
    return path


def host_of(tmp_path: Path, dest: Path, extra: str = "", files: FileSystem | None = None) -> Host:
    resource = f"""
[resource]
prefix = "/app"
keys = ["/value"]
[[template]]
contents = '{{{{ getv("/value") }}}}'
dest = "{dest}"
{extra}
"""
    return Host(tmp_path, load_config(tmp_path, {"app": resource}, {}), files)


def test_a_link_of_another_user_is_replaced_and_not_followed(
    tmp_path: Path, theirs: Path, victim: Path, caplog: pytest.LogCaptureFixture
) -> None:
    link(theirs / "a.conf", victim)
    host = host_of(tmp_path, theirs / "a.conf")
    assert host.apply("one") == APPLIED
    assert victim.read_text() == "keep" and not (theirs / "a.conf").is_symlink()
    assert (theirs / "a.conf").read_text() == "one" and "not followed" in caplog.text
    (theirs / "a.conf").unlink()
    link(theirs / "a.conf", victim)
    assert host.again("one") == APPLIED, "a new link is drift"
    assert host.apply("BAD") == "rolled_back"
    assert victim.read_text() == "keep" and (theirs / "a.conf").read_text() == "one"


@pytest.mark.parametrize("owner", [STRANGER, 0], ids=["his own", "of root, moved there"])
def test_a_folder_that_is_a_link_of_another_user_is_refused(
    tmp_path: Path, theirs: Path, victim: Path, owner: int
) -> None:
    link(theirs / "conf", victim.parent, owner)
    with pytest.raises(
        FilesError, match=rf"the link {theirs}/conf is in a directory that belongs to uid {STRANGER}"
    ):
        host_of(tmp_path, theirs / "conf/victim").apply("one")
    with pytest.raises(FilesError, match="it is not followed"):
        host_of(tmp_path, theirs / "conf/new/a.conf", "make_directories = true").apply("one")
    assert victim.read_text() == "keep" and os.listdir(victim.parent) == ["victim"]


def test_links_of_root_are_followed(tmp_path: Path, victim: Path) -> None:
    (tmp_path / "conf").symlink_to("private")
    (tmp_path / "a.conf").symlink_to(tmp_path / "conf" / ".." / "conf" / "victim")
    host_of(tmp_path, tmp_path / "a.conf").apply("one")
    assert victim.read_text() == "one" and (tmp_path / "a.conf").is_symlink()
    (tmp_path / "round").symlink_to("round")
    with pytest.raises(FilesError, match="Too many levels"):
        host_of(tmp_path, tmp_path / "round").apply("one")


def test_the_path_of_written_files(tmp_path: Path, theirs: Path, victim: Path) -> None:
    (tmp_path / "mine").symlink_to("private/victim")
    link(theirs / "his", victim)
    wanted = {
        "mine": victim,
        "private/../mine": victim,
        "theirs/his": theirs / "his",
        "not/there": tmp_path / "not/there",
    }
    assert {name: Path(paths.real(f"{tmp_path}/{name}")) for name in wanted} == wanted
    assert paths.real("/") == "/"


class Swapping(FileSystem):
    """Another user replaces his folder by a link just before step number ``at``."""

    def __init__(self, folder: Path, target: Path, at: int) -> None:
        self.folder, self.target, self.left = folder, target, at

    def step(self, what: str, path: str) -> None:
        self.left -= 1
        if self.left == 0 and self.folder.is_dir():
            self.folder.rename(self.folder.with_name("moved"))
            link(self.folder, self.target)


def test_a_folder_that_becomes_a_link_at_any_moment_is_not_followed(
    tmp_path: Path, theirs: Path, victim: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)  # to save time
    (theirs / "conf").mkdir()
    for at in range(1, 60):
        files = Swapping(theirs / "conf", victim.parent, at)
        try:
            host_of(tmp_path, theirs / "conf/victim", files=files).apply(f"value {at}")
        except FilesError as error:
            assert "it is not followed" in str(error)
        assert victim.read_text() == "keep" and os.listdir(victim.parent) == ["victim"]
        if files.left > 0:
            break
        (theirs / "conf").unlink()
        (theirs / "moved").rename(theirs / "conf")
    else:
        pytest.fail("the steps have no end")


def test_a_sensitive_file_does_not_keep_the_old_owner_and_mode(tmp_path: Path, theirs: Path) -> None:
    path = theirs / "a.conf"
    path.write_text("a trap")
    path.chmod(0o666)
    os.chown(path, STRANGER, STRANGER)
    os.setxattr(path, "user.note", b"his")
    host_of(tmp_path, path, "sensitive = true").apply("secret")
    assert (mode(path), path.stat().st_uid, path.stat().st_gid) == (0o600, 0, 0)
    assert os.listxattr(path) == []
    host_of(tmp_path, path, 'sensitive = true\nmode = "0640"\ngroup = "daemon"').apply("secret")
    assert (mode(path), path.group()) == (0o640, "daemon"), "unless the template sets them"


def test_new_folders_are_readable_under_the_umask_of_the_unit(tmp_path: Path) -> None:
    before = os.umask(0o077)
    try:
        host_of(tmp_path, tmp_path / "new/sub/a.conf", "make_directories = true").apply("one")
    finally:
        os.umask(before)
    assert (mode(tmp_path / "new"), mode(tmp_path / "new/sub")) == (0o755, 0o755)
    assert os.listdir(tmp_path / "new") == ["sub"]


def states(folder: Path) -> dict[str, tuple[str, str]]:
    plugins = PluginSet(PluginsConfig(str(folder)))
    return {each.name: (each.state, each.reason) for each in plugins.records if str(folder) in each.source}


def test_a_plugin_that_others_could_replace_is_refused(tmp_path: Path, theirs: Path) -> None:
    folder = tmp_path / "plugins.d"
    folder.mkdir()
    (theirs / "x.py").write_text(PLUGIN)  # root's file, but another user can replace it in his folder
    (tmp_path / "good.py").write_text(PLUGIN)
    (folder / "linked.py").symlink_to(theirs / "x.py")
    (folder / "linked_well.py").symlink_to(tmp_path / "good.py")
    (folder / "broken.py").symlink_to(tmp_path / "nowhere.py")
    found = states(folder)
    assert found["linked_well"][0] == LOADED
    assert found["linked"][0] == BROKEN and f"{theirs} belongs to uid {STRANGER}" in found["linked"][1]
    assert found["broken"][0] == BROKEN
    os.chown(tmp_path, STRANGER, STRANGER)
    assert {state for state, _ in states(folder).values()} == {BROKEN}, "parent folders are checked, too"
    os.chown(tmp_path, 0, 0)


def test_a_configuration_that_others_could_change_is_reported(
    tmp_path: Path, theirs: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    config = configure(tmp_path)
    (tmp_path / "conf.d/app.toml").rename(theirs / "app.toml")
    (tmp_path / "conf.d/app.toml").symlink_to(theirs / "app.toml")
    said = f"another user can have commands run by this agent: {theirs} belongs to uid {STRANGER}"
    with running(monkeypatch, config, MemoryStore()) as live:
        wait_until(lambda: caplog.text.count(said) == 1, "it is said at the start")
        live.agent.reload()
        wait_until(lambda: caplog.text.count(said) == 2, "and when the configuration is loaded again")
