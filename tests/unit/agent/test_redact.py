"""No message, log line, page, status or audit line contains a value of a sensitive resource, in any
encoding."""

from __future__ import annotations

import base64
import json
import logging
import urllib.request
from pathlib import Path
from urllib.parse import quote

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from etcd_agent import Activity, ServiceState
from etcd_agent.daemon import logs
from etcd_agent.errors import SEE_THE_LOG, AgentError, CheckError, ReloadError
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.masking.redact import MASK, Secrets, masked
from etcd_agent.model.results import Event, Problem, State
from etcd_agent.model.settings import Resource
from etcd_agent.store.keyspace import View
from tests.plugin_support import plugin_module
from tests.unit.agent.live import MemoryStore, running
from tests.unit.agent.support import KEY, configure, load_config, make_applier, snapshot
from tests.waiting import WAIT_S, wait_until

PASSWORD = "S3cret/PW:1+é"
VALUES = {
    "plain": PASSWORD,
    "lines": f"user app\npassword {PASSWORD}\n",
    "a URL": f"postgres://u:{quote(PASSWORD, safe='')}@db/app",
    "settings": f"host=db1 password={PASSWORD}",
    "JSON": json.dumps({"db": [{"user": "u", "password": PASSWORD}]}),
    "JSON in JSON": json.dumps({"data": json.dumps({"password": PASSWORD})}),
    "base64": base64.b64encode(PASSWORD.encode()).decode(),
    "JSON in base64": base64.b64encode(json.dumps({"password": PASSWORD}).encode()).decode(),
}
MESSAGES = {
    "as it is": PASSWORD,
    "a part": PASSWORD[2:9],
    "JSON": json.dumps(f"x {PASSWORD}"),
    "repr": repr([PASSWORD]),
    "a URL": quote(PASSWORD, safe=""),
    "base64": base64.b64encode(f"x:{PASSWORD}".encode()).decode(),
    "base64 for URLs": base64.urlsafe_b64encode(f"xx{PASSWORD}".encode()).decode(),
}


def secrets(*values: str, public: tuple[str, ...] = ()) -> Secrets:
    return Secrets(lambda: [value.encode() for value in values], lambda: public)


@pytest.mark.parametrize("written", MESSAGES)
@pytest.mark.parametrize("value", VALUES)
def test_a_part_of_a_value_is_found_in_any_encoding(value: str, written: str) -> None:
    message = MESSAGES[written]
    shown = secrets(VALUES[value]).masked(f"wrong: {message}, expected a number")
    assert shown.startswith("wrong:") and shown.endswith(", expected a number") and MASK in shown
    for at in range(len(message) - 5):
        assert message[at : at + 6] not in shown


@given(st.text(min_size=6, max_size=40), st.data())
def test_no_piece_of_six_characters_is_left(value: str, data: st.DataObject) -> None:
    value = " ".join(value.split()).strip()
    # The punctuation and field names of JSON, and the scheme of a URL, are no secrets.
    assume(not value.startswith(("{", "[", '"')) and "://" not in value)
    start = data.draw(st.integers(0, max(0, len(value) - 6)))
    quoted = value[start : data.draw(st.integers(start, len(value)))]
    shown = secrets(value).masked(f"<{quoted}>")
    if len(quoted) >= 6:
        assert quoted not in shown and shown[0] == "<"


def test_names_stay_readable() -> None:
    known = secrets('{"user": "app", "password": "hunter"}', "port", public=("/s/app", "/etc/app.env"))
    assert known.masked("/s/app: user 'app': no password; see /etc/app.env") == (
        "/s/app: user '***': no password; see /etc/app.env"
    )
    assert known.masked("the transport is important") == "the transport is important"
    assert known.masked("hunter/s/apphunter") == "***/s/***"
    assert secrets("one secret\nanother one", "x").masked("x: 'one secret', another one") == "x: '***', ***"


@pytest.mark.parametrize(
    ("value", "message", "shown"),
    [
        ("postgres", "engine: expected one of postgresql, mysql, redis, not 'postgres'", "{}'***'"),
        ("mysql", "engine: expected one of postgresql, mysql, redis, not 'mysql'", "{}'***'"),
        ("unexpected-1", "port: expected a port from 1 to 65535, not 'unexpected-1'", "{}'***'"),
        ("control1", "expected a string without control characters (is there a line feed at its end?)", "{}"),
        (
            "mysql://u:hunter@h/d?ssl-capath=/secret",
            "no 'ssl-capath' in '/secret'",
            "no 'ssl-capath' in '***'",
        ),
        ("https://h/?a=1&token=hunter%2F2", "refused: 'hunter/2'", "{}'***'"),
        ("app", "key /s/app: no user 'app'", "{}'***'"),
        # Neither another program's words nor a secret that is a phrase of the agent get the exception.
        ("secret", "a secretary, redis", "a ***, redis"),
        ("expected one of", "wrong: 'expected one of'", "{}'***'"),
        ("mysql, redis", "wrong: 'mysql, redis'", "{}'***'"),
        ("postgresql", "cannot use postgresql, not mysql", "cannot use ***, not mysql"),
        (
            "# BEGIN agent: the lines",
            "shop: the files are written, but x",
            "shop: the files are written, but x",
        ),
    ],
)
def test_a_mask_does_not_garble_the_message(value: str, message: str, shown: str) -> None:
    plugin_module("database")
    known = secrets(value, public=("/s/app/user",))
    assert known.masked(message) == shown.format(message.partition("'")[0])


@pytest.mark.parametrize("errors", ["replace", "surrogateescape", "backslashreplace"])
def test_bytes_that_are_no_text_are_masked(errors: str) -> None:
    raw = b"\xfe\xed\xfe\xedab\xffcd"
    for value in (raw, base64.b64encode(raw)):
        assert Secrets([value].copy, list).masked(f"<{raw.decode('utf-8', errors)}>") == f"<{MASK}>"


def test_a_long_value_is_fast() -> None:
    text = base64.b64encode(bytes(range(256)) * 4000).decode()
    assert text[5000:5100] not in secrets(text).masked(f"x {text[5000:5100]} y")


class Chatty:
    """A plugin that includes its input in every message."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.at = ""

    def quote(self, hook: str, error: type[Exception] = AgentError, at: str = "") -> None:
        logging.getLogger("a.plugin").warning("%s sees %s", hook, PASSWORD)
        if (at or self.at) == hook:
            raise error(f"{hook}: not {json.dumps(PASSWORD)} {'user:' + PASSWORD!r:.14}")

    @hookimpl
    def agent_register_functions(self, register: object, resource: Resource) -> None:
        def look(view: View) -> str:
            """Runs in another process, which learns the current step only from the keys."""
            is_time = f'"number": {OCCASIONS.index("function")}' in view.getv("/value")
            self.quote("function", at="function" if is_time else "later")
            return ""

        register("look", look)  # type: ignore[operator]

    @hookimpl
    def agent_validate(self) -> Problem | None:
        self.quote("validate", CheckError)
        return None

    @hookimpl
    def agent_reload(self) -> str:
        self.quote("reload", ReloadError)
        return f"told it {PASSWORD}"

    @hookimpl
    def agent_health(self) -> Problem | None:
        self.quote("health", ValueError)
        return None

    @hookimpl
    def agent_event(self, event: Event) -> None:
        self.events.append(event)
        self.quote("event", TypeError)


OCCASIONS = ("", "function", "validate", "reload", "health", "event")


def test_no_output_of_the_agent_contains_a_value(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = configure(
        tmp_path,
        head='[http]\nlisten = "127.0.0.1:0"\n[backend.retry]\nbackoff = "10ms"\nmax_backoff = "50ms"\n',
        template="sensitive = true",
    )
    (tmp_path / "templates/a.j2").write_text('{{ look() }}{{ getv("/value") }}')
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    chatty, store = Chatty(), MemoryStore()
    store.put({KEY: PASSWORD})
    said: list[str] = []
    with (tmp_path / "log").open("w") as log:
        logs.set_up("debug", "text", log)
        try:
            with running(monkeypatch, config, store, chatty) as live:
                wait_until(lambda: live.agent._endpoints._pages, "the pages")
                [port] = [listener.port for listener in live.agent._endpoints._pages.values()]
                for number, at in enumerate(OCCASIONS):
                    chatty.at = at
                    store.put({KEY: json.dumps({"password": PASSWORD, "number": number})})
                    wanted = State.APPLIED if at in ("", "event") else (State.FAILED, State.ROLLED_BACK)
                    live.wait(state=lambda state, wanted=wanted: state in wanted)
                    wait_until(lambda at=at: not at or f"{at}: not" in (tmp_path / "log").read_text(), at)
                    with urllib.request.urlopen(f"http://127.0.0.1:{port}/status", timeout=WAIT_S) as page:
                        said.append(page.read().decode())
        finally:
            root.handlers[:], root.level = handlers, level
    said += map(str, chatty.events)
    said += [(tmp_path / name).read_text() for name in ("log", "state/status.json", "state/audit.jsonl")]
    said += [(tmp_path / "state/resources/app/manifest.json").read_text()]
    everything = "\n".join(said)
    assert all(f"{at}: not" in everything for at in OCCASIONS[1:]), "the messages themselves are there"
    assert "S3cret" not in everything and "/PW:" not in everything
    assert "S3cret" in (tmp_path / "a.conf").read_text()


def test_a_check_between_passes_is_masked_too(tmp_path):
    class Sick:
        @hookimpl
        def agent_observe(self):
            said.append(masked(PASSWORD))
            return ServiceState("app", Activity.STOPPED)

    config, said = configure(tmp_path, template="sensitive = true"), []
    applier, _ = make_applier(config, Sick())
    applier.run(config.resources[0], snapshot({KEY: PASSWORD}, 5))
    said.clear()
    for _ in range(2):
        applier.changed_services()
    assert said == [MASK]


def test_the_name_of_the_program_stays_readable(tmp_path: Path) -> None:
    resource = f"""[resource]
keys = ["/a"]
[[template]]
contents = '{{{{ parseBool(getv("/a")) }}}}'
dest = "{tmp_path}/pgbouncer.ini"
sensitive = true
[reload]
cmd = "false"
"""
    config = load_config(tmp_path, {"pool": resource}, {})
    applier, _ = make_applier(config, Chatty())
    known = applier._sensitive.secrets(
        config.resources[0], snapshot({"/a": '{"user": "pgbouncer", "password": "hunter2"}'})
    )
    assert known is not None and known.masked("pgbouncer: not hunter2") == f"pgbouncer: not {MASK}"


def test_nothing_is_masked_between_two_phrases_of_the_agent():
    text = f"{ReloadError.summary}; {SEE_THE_LOG}"
    assert Secrets(lambda: [b"; the agent writes this file"], list).masked(text) == text
