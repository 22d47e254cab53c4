"""A secret is masked as a whole, however a template has escaped it."""

import json
import random
import shlex
from xml.sax.saxutils import escape

import pytest
from jinja2.utils import htmlsafe_json_dumps
from markupsafe import escape as html_escape

from etcd_agent.masking.redact import Secrets

ESCAPES = {
    "html": lambda text: str(html_escape(text)),
    "xml": escape,
    "json": lambda text: json.dumps(text)[1:-1],
    "tojson": lambda text: str(htmlsafe_json_dumps(text))[1:-1],
    "shell": lambda text: shlex.quote(f" {text}")[2:-1],
    "sql": lambda text: text.replace("'", "''"),
    "systemd": lambda text: text.replace("%", "%%"),
    "pgpass": lambda text: text.replace("\\", "\\\\").replace(":", "\\:"),
}


def test_a_secret_in_another_letter_case() -> None:
    assert Secrets(lambda: [b"Hunter2"], list).masked("a=HUNTER2 b=hunter2") == "a=*** b=***"


@pytest.mark.parametrize("escaped", ESCAPES.values(), ids=ESCAPES)
def test_nothing_of_an_escaped_secret_is_shown(escaped) -> None:
    draw = random.Random(1)
    for _ in range(100):
        secret = "Q" + "".join(draw.choices("QZ9<>&'\"\\:%$ ä😀", k=draw.randrange(1, 14))) + "Z"
        secrets = Secrets(lambda secret=secret: [secret.encode()], list)
        assert secrets.masked(f"key = {escaped(secret)} # &lt;") == "key = *** # &lt;", secret
