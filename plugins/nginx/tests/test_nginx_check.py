"""The check runs nginx as its master runs, and changes nothing on the host."""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_agent import CheckError, Staged, StagedFile
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import plugin_module, resource_of, view_of
from tests.service_support import needs, running
from tests.tls import Issuer
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

pytestmark = needs(NGINX)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
USER = 1
AS_USER = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups")
PATHS = "".join(f"{name}_temp_path {name};" for name in TEMPORARY)


@pytest.fixture
def home():
    """The prefix of an nginx, which another user can enter."""
    with tempfile.TemporaryDirectory(prefix="an nginx ") as name:
        os.chmod(name, 0o755)
        main = (
            f"pid '{name}/pid'; error_log log; events {{}} http {{ access_log off; {PATHS} include site; }}"
        )
        write_tree(Path(name), {"nginx.conf": main, "site": "upstream app { server 127.0.0.1:9; }"})
        yield Path(name)


@pytest.fixture
def check(home, tmp_path):
    """Returns what the check says of staged files."""

    def said(files, removed=(), **settings):
        write_tree(tmp_path / "stage", files)
        staged = tuple(StagedFile(f"{home}/{name}", f"{tmp_path}/stage/{name}", True) for name in files)
        resource = resource_of("nginx", {"conf": f"{home}/nginx.conf", **settings})
        stage = Staged(f"{tmp_path}/stage", staged, tuple(f"{home}/{name}" for name in removed))
        return str(plugin_module("nginx").agent_validate(resource, stage) or "")

    return said


@contextmanager
def master(home, *program, directives="daemon off;"):
    nginx = plugin_module("nginx.process").Nginx(NGINX, f"{home}/nginx.conf", f"{home}/pid")
    with running(*program, "-g", directives, "-p", home, "-c", home / "nginx.conf") as process:
        wait_until(lambda: nginx.observe(()).is_running, "the start")
        yield process


def state(folder):
    return {path: path.stat().st_ctime_ns for path in (folder, *folder.rglob("*"))}


def second_build(home):
    """A copy of nginx whose main file, pid file, log and temporary folders are relative to its prefix."""
    program = Path(NGINX).read_bytes()
    for path in (b"/etc/nginx/", b"/var/lib/nginx/", b"/var/log/nginx/"):
        program = program.replace(path, b".".ljust(len(path), b"/"))
    (home / "nginx").write_bytes(program.replace(b"/run/nginx.pid", b".////nginx.pid"))
    (home / "nginx").chmod(0o755)
    return f"{home}/nginx"


@pytest.mark.parametrize(
    ("site", "refusal"),
    [
        ("access_log new.log; error_log 'new errors' info; proxy_cache_path proxy/a keys_zone=a:1m;", ""),
        ("map $uri $a { pid 1; } access_log /dev/stdout; access_log $host.log;", ""),
        ("nonsense;", "unknown directive"),
        ("access_log missing/new.log;", 'HOME/missing/new.log" failed'),
        ("access_log 'HOME';", '"HOME" failed (21'),
        ("proxy_cache_path missing/a keys_zone=a:1m;", 'HOME/missing/a" failed'),
        ("proxy_cache_path a keys_zone=a:1m; proxy_cache_path a keys_zone=b:1m;", 'same path name "HOME/a"'),
    ],
)
def test_nothing_is_created_and_wrong_paths_are_still_found(home, check, site, refusal):
    before = state(home)
    said = check({"site": site.replace("HOME", str(home))}, prefix=str(home))
    assert refusal.replace("HOME", str(home)) in said and bool(said) == bool(refusal)
    assert state(home) == before


def test_the_paths_of_the_build_are_not_created(home, check):
    (home / "nginx.conf").write_text("events {} http {include site;}")
    binary = second_build(home)
    before = state(home)
    assert check({"site": f"server {{ listen 'unix:{home}.sock'; }}"}, prefix=str(home), binary=binary) == ""
    assert state(home) == before


@pytest.mark.parametrize("include", ["site", "'HOME/site'", "link"])
def test_an_included_file_cannot_be_removed(home, check, include):
    (home / "link").symlink_to("site")
    main = home / "nginx.conf"
    main.write_text(main.read_text().replace("site;", f"{include.replace('HOME', str(home))};"))
    assert f'"{home}/site" failed (2' in check({}, removed=["site"], prefix=str(home))


def test_the_check_has_the_arguments_of_the_master(home, check):
    (home / "logs").mkdir()
    main = (home / "nginx.conf").read_text()
    with master(home, NGINX, directives="daemon off; worker_processes 1;"):
        assert check({"site": "access_log logs/new;"}) == ""
        assert "is duplicate" in check({"nginx.conf": f"worker_processes 2; {main}"})


@needs_root
def test_the_check_runs_as_the_user_of_the_master(home, check, tmp_path):
    certificate, key = (Path(path).read_text() for path in Issuer(tmp_path).issue("site"))
    site = f"server {{ listen 'unix:{home}/s' ssl; ssl_certificate a.pem; ssl_certificate_key a.pem; }}"
    write_tree(home, {"a.pem": certificate + key, "of-root/log": ""})
    (home / "a.pem").chmod(0o600)
    os.chown(home, USER, USER)
    with master(home, *AS_USER, NGINX):
        before = state(home)
        assert check({"site": "access_log new;"}) == "" and state(home) == before
        assert "Permission denied" in check({"site": "access_log of-root/new;"})
        assert "Permission denied" in check({"site": site})
        assert check({"site": site, "a.pem": certificate + key}) == ""
        # A process that the pid file does not name gets neither the check nor its files.
        (home / "pid").unlink()
        assert check({"site": site}, prefix=str(home)) == ""


def proposed_settings(home):
    resource = resource_of("nginx", {"conf": f"{home}/nginx.conf"})
    return plugin_module("nginx").agent_adopt(resource, view_of(resource, {}), ()).settings


def test_a_second_build_is_found_by_its_own_defaults(home):
    binary = second_build(home)
    with running(binary, "-p", home, "-g", "daemon off;"):
        expected = {"binary": binary, "prefix": str(home), "pid": f"{home}/pid"}
        wait_until(lambda: proposed_settings(home) == expected, "the settings of the master")


@needs_root
def test_the_program_of_another_user_is_not_run_unasked(home):
    binary = shutil.copy(NGINX, home)
    os.chown(home, USER, USER)
    with master(home, *AS_USER, binary), pytest.raises(CheckError, match="--set binary="):
        proposed_settings(home)


def test_a_file_that_is_checked_in_place_counts_as_read_and_its_errors_are_found(home, check):
    (home / "site").write_text(f"include '{home}/inner';")
    (home / "inner").write_text("gzip on;")
    assert check({"inner": "gzip on;"}, prefix=str(home)) == ""
    (home / "inner").write_text("nonsense;")
    assert f"in {home}/inner:1" in check({"inner": "nonsense;"}, prefix=str(home))
    assert check({"inner": "gzip on;"}, prefix=str(home)) == ""
