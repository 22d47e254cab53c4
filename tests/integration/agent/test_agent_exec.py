"""``etcd-py-agent exec`` with real children: variables, restarts, signals and exit statuses."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent.daemon.environment import variables
from etcd_agent.errors import GuardError
from etcd_agent.model.results import Entry
from etcd_client import Client
from tests.ctl import run_ctl
from tests.limits import REQUEST_S, with_agent_limits
from tests.servers import start_server
from tests.unit.agent.command import run
from tests.waiting import SCENARIO_S, WAIT_S, wait_until

AGENT = str(Path(sys.executable).parent / "etcd-py-agent")
LOOP = "while :; do sleep 0.1; done"


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with (
        start_server("etcd-py", tmp_path_factory.mktemp("store")) as server,
        Client(server.url) as client,
    ):
        yield client


def arguments(folder: Path, url: str, *more: str) -> list[str]:
    settings = with_agent_limits(f'start_grace = "{REQUEST_S:g}s"')
    (folder / "agent.toml").write_text("start_grace = 0" if url.endswith(":1") else settings)
    return ["exec", "--config", f"{folder}/agent.toml", "--node", url, "--wait", "0", *more]


@contextmanager
def running(folder: Path, client: Client, options: str, script: str) -> Iterator[subprocess.Popen[bytes]]:
    """The output of the script is in ``out``, the agent's log in ``log``."""
    command = [AGENT, *arguments(folder, client.endpoints[0], *options.split(), "sh", "-c", script)]
    with (folder / "out").open("wb") as out, (folder / "log").open("wb") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=log)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGALRM)  # forwarded, and no script handles it
        process.wait(WAIT_S)


def shows(path: Path, text: str) -> None:
    wait_until(lambda: text in path.read_text(), f"{text!r} in {path}")


def test_a_change_restarts_the_child_and_refused_keys_do_not(tmp_path: Path, client: Client) -> None:
    for key, value in {
        "/all/db/host": "any",
        "/all/port": "80",
        "/app/db/host": "a",
        "/app/ld_audit": "x",
    }.items():
        client.put(key, value)
    script = f"""trap "" TERM; trap "exit 7" USR2; echo "$DB_HOST:$PORT$LD_AUDIT"; {LOOP}"""
    with running(tmp_path, client, "--prefix /all --prefix /app --kill-timeout 100ms", script) as process:
        shows(tmp_path / "out", "a:80\n")
        client.put("/all/db/host", "hidden by /app")
        client.put("/app/port", "\0")
        shows(tmp_path / "log", "key '/app/port': expected a value without NUL")
        client.put("/app/port", "81")
        shows(tmp_path / "out", "a:81\n")
        process.send_signal(signal.SIGUSR2)
        assert process.wait(WAIT_S) == 7
    assert (tmp_path / "out").read_text() == "a:80\na:81\n"
    assert (tmp_path / "log").read_text().count("'/app/ld_audit' is left out") == 1


def test_a_child_that_fails_after_a_change_gets_its_former_variables(tmp_path: Path, client: Client) -> None:
    client.put("/back/port", "80")
    script = f"""trap "exit 7" INT; echo "$PORT"; [ "$PORT" != bad ] || exit 1; {LOOP}"""
    with running(tmp_path, client, "--prefix /back", script) as process:
        shows(tmp_path / "out", "80\n")
        client.put("/back/port", "bad")
        shows(tmp_path / "out", "bad\n80\n")
        client.put("/back/port", "81")
        shows(tmp_path / "out", "81\n")
        process.send_signal(signal.SIGINT)  # An end that was asked for is no failure of the change.
        assert process.wait(WAIT_S) == 7
    assert (tmp_path / "out").read_text() == "80\nbad\n80\n81\n"
    assert "status 1 after a change" in (tmp_path / "log").read_text()


def test_a_change_sends_a_signal_unless_most_keys_vanish(tmp_path: Path, client: Client) -> None:
    for name in "abcde":
        client.put(f"/signal/{name}", "1")
    script = f"""trap "echo told" HUP; echo started; {LOOP}"""
    with running(tmp_path, client, "--prefix /signal --on-change signal:HUP", script) as process:
        shows(tmp_path / "out", "started")
        client.put("/signal/a", "2")
        shows(tmp_path / "out", "told")
        client.delete("/signal/", "/signal0")
        shows(tmp_path / "log", "5 of 5 keys vanished at once")
        process.terminate()
        assert process.wait(WAIT_S) == 128 + signal.SIGTERM
    assert (tmp_path / "out").read_text() == "started\ntold\n"


def test_a_permitted_deletion_of_most_keys_reaches_the_child(tmp_path: Path, client: Client) -> None:
    for name in "abcde":
        client.put(f"/permitted/{name}", "1")
    with running(tmp_path, client, "--prefix /permitted", f'echo "A is ${{A-gone}}"; {LOOP}'):
        shows(tmp_path / "out", "A is 1")
        run_ctl(client.endpoints[0], "del", "--prefix", "/permitted/", "--allow-deletions")
        shows(tmp_path / "out", "A is gone")


def test_stop_ends_the_whole_group_and_then_the_agent(tmp_path: Path, client: Client) -> None:
    script = f"""trap "exit 9" TERM; (trap "echo ended; exit" TERM; echo started; {LOOP}) & {LOOP}"""
    with running(tmp_path, client, "--prefix /stop --on-change stop --kill-timeout 5s", script) as process:
        shows(tmp_path / "out", "started")
        client.put("/stop/a", "1")
        assert process.wait(WAIT_S) == 9
        shows(tmp_path / "out", "ended")


@pytest.mark.parametrize(
    ("script_trap", "program_trap", "number", "status"),
    [
        (":", ":", signal.SIGTERM, 128 + signal.SIGTERM),
        (":", 'trap "" TERM', signal.SIGUSR1, 128 + signal.SIGUSR1),
        ('trap "exit 5" TERM', ":", signal.SIGTERM, 5),
    ],
)
def test_a_signal_ends_the_program_of_a_start_script(
    tmp_path, client, script_trap, program_trap, number, status
):
    script = f"{script_trap}; sh -c '{program_trap}; echo $$; exec sleep {SCENARIO_S}'; echo ended"
    with running(tmp_path, client, "--prefix /script --kill-timeout 100ms", script) as process:
        shows(tmp_path / "out", "\n")
        status_file = Path(f"/proc/{int((tmp_path / 'out').read_text())}/status")
        assert "(zombie)" not in status_file.read_text()
        process.send_signal(number)
        assert process.wait(WAIT_S) == status

        def has_ended():
            try:
                return "(zombie)" in status_file.read_text()
            except (FileNotFoundError, ProcessLookupError):
                return True

        wait_until(has_ended, "the program has ended")


def test_a_child_that_ends_at_once_or_cannot_start(tmp_path: Path, client: Client) -> None:
    client.put("/short/a-b", "1")
    url = client.endpoints[0]
    script = f'echo "$a_b$HOME" > {tmp_path}/out; exit 3'
    options = ("--prefix", "/short", "--pristine", "--no-upcase")
    assert run(*arguments(tmp_path, url, *options, "sh", "-c", script))[0] == 3
    assert (tmp_path / "out").read_text() == "1\n"
    for node, more, status, message in (
        (url, [f"{tmp_path}/none"], 127, "none: cannot be started: No such file"),
        (url, [""], 2, "expected the name of a program"),
        (url, [str(tmp_path)], 126, "cannot be started: Permission denied"),
        (url, ["--on-change", "signal:X", "true"], 2, "expected a signal such as TERM"),
        ("http://127.0.0.1:1", ["true"], 4, "the command was not started"),
    ):
        result = run(*arguments(tmp_path, node, *options, *more))
        assert result[0] == status and message in result[2], result


def test_keys_that_an_environment_cannot_hold() -> None:
    assert variables({"/a/path": Entry(b"x", 1)}, ["/a"], allowed=["PATH"]).values == {b"PATH": b"x"}
    for values, message in (
        ({"/a/b-c": b"", "/a/b/c": b""}, "are both the variable B_C"),
        ({"/a/b": b"x" * 2**17}, "shorter than 128 KiB"),
        ({"/a/" + "JAVA" * 2**15: b""}, "a name of at most 1024 characters"),
        ({f"/a/{number}": b"x" * 2**16 for number in range(16)}, "at most 1 MiB"),
    ):
        with pytest.raises(GuardError, match=message):
            variables({key: Entry(value, 1) for key, value in values.items()}, ["/a"])


@pytest.mark.parametrize("upcase", [True, False])
def test_keys_that_could_run_code_are_left_out(upcase: bool) -> None:
    refused = """ld/preload path GUNICORN_CMD_ARGS UWSGI_EXEC_ASAP npm_config_script_shell BUNDLE_GEMFILE
    PAGER MANPAGER EDITOR SSH_ASKPASS LESSOPEN PROMPT_COMMAND XDG_CONFIG_HOME TMPDIR SSLKEYLOGFILE ERL_FLAGS
    MAVEN_OPTS TAR_OPTIONS JAVA_HOME KUBECONFIG AWS_CONFIG_FILE""".split()  # noqa: SIM905
    plain = ["DB_HOST", "LOG_PATH", "LDAP_URL", "NODE_ENV", "AWS_REGION", "PGOPTIONS"]
    found = variables({f"/a/{name}": Entry(b"x", 1) for name in refused + plain}, ["/a"], upcase=upcase)
    assert set(found.values) == {name.encode() for name in plain}


@settings(max_examples=50, deadline=None)
@given(st.text(min_size=1), st.binary().filter(lambda value: b"\0" not in value))
def test_any_key_is_one_variable_with_a_plain_name(name: str, value: bytes) -> None:
    found = variables({f"/a/{name}": Entry(value, 1), f"/ab/{name}": Entry(b"other", 1)}, ["/a"])
    assert list(found.values.values()) == ([] if found.left_out else [value])
    assert all(each.replace(b"_", b"A").isalnum() for each in found.values)


def test_a_variable_lacks_the_tag_of_an_imported_type() -> None:
    assert variables({"/a/ratio": Entry(b"!!plain 0.50", 1)}, ["/a"]).values == {b"RATIO": b"0.50"}
