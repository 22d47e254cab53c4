"""A health check judges the new files, although the reload command returns before they are in force."""

import shutil
import socket
import subprocess

import pytest

from etcd_agent.daemon.passes import applier_of
from etcd_agent.hooks.builtin import http_problem
from etcd_agent.model.results import APPLIED, ROLLED_BACK, Entry, Snapshot
from tests.unit.agent.support import load_config
from tests.waiting import WAIT_S, wait_until

NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
VALUE = "{{ getv('/status') }}"


def results(folder, template, tables, values):
    text = f'[resource]\nkeys = ["/status"]\n[[template]]\nsrc = "t"\ndest = "{folder}/file"\n{tables}'
    config = load_config(folder, {"app": text}, {"t": template})
    applier = applier_of(config)
    try:
        snapshots = (Snapshot(7, at, {"/status": Entry(value, at)}) for at, value in enumerate(values, 2))
        return [applier.run(config.resources[0], snapshot).kind for snapshot in snapshots]
    finally:
        applier.stop()


@pytest.mark.skipif(not NGINX, reason="nginx is not installed")
def test_the_old_workers_of_an_nginx_behind_a_script_are_not_asked(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    server = f"server {{ listen {address}; return {VALUE}; }}"
    template = f"pid {tmp_path}/pid; events {{}} http {{ access_log off; {server} }}"
    command = [NGINX, "-e", f"{tmp_path}/log", "-c", f"{tmp_path}/file"]
    (tmp_path / "file").write_text(template.replace(VALUE, "200"))
    (tmp_path / "script").write_text(" ".join([*command, "-s reload"]))
    tables = f'[reload]\ncmd = "sh {tmp_path}/script"\n[health]\nhttp = "http://{address}/"\nretries = 0'
    with subprocess.Popen([*command, "-g", "daemon off;"]) as nginx:
        try:
            wait_until(lambda: not http_problem(f"http://{address}/", 200, WAIT_S))
            found = results(tmp_path, template, tables, [b"200 a", b"500", b"502", b"200 b"])
        finally:
            nginx.terminate()
    assert found == [APPLIED, ROLLED_BACK, ROLLED_BACK, APPLIED]


def test_a_service_that_reads_its_file_after_the_first_check_is_asked_again(tmp_path):
    (tmp_path / "loaded").write_text("good")
    check = f"cd {tmp_path}; old=$(cat loaded); cp file loaded; test $old = good"
    tables = f'[reload]\ncmd = "true -HUP"\n[health]\ncmd = "{check}"\nretries = 1\ninterval = "10ms"'
    assert results(tmp_path, VALUE, tables, [b"good", b"bad"]) == [APPLIED, ROLLED_BACK]
