"""Labels in layers are read as they are written, and their encoded names still work."""

from __future__ import annotations

import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

from etcd_client import Client, LiveConfig, ops
from etcd_client.connection.runtime import finish
from etcd_client.layers import readable_layers
from tests.integration.secure_support import protect
from tests.limits import with_agent_limits
from tests.live import LiveServer
from tests.waiting import WAIT_S

LABEL = "预发布"
ENCODED = quote(LABEL)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    """The user app may read only one spelling below /old and /new."""
    with LiveServer(tmp_path_factory.mktemp("server"), flags=("--bcrypt-cost", "4")) as server:
        protect(server, f"/old/{ENCODED}", f"/new/{LABEL}/", "/app/")
        yield server


def login(server: LiveServer, user: str) -> Client:
    return Client(server.url, user=user, password=f"{user}'s password")


def once(server: LiveServer, folder: Path, label: str, layers: list[str]) -> tuple[str, str]:
    """The file that an agent writes, and its messages."""
    (folder / "conf.d").mkdir()
    (folder / "password").write_text("app's password")
    (folder / "password").chmod(0o600)
    (folder / "agent.toml").write_text(
        with_agent_limits(
            f'nodes = ["{server.url}"]\nconfdir = "{folder}"\nstate_dir = "{folder}/state"\n'
            f'runtime_dir = "{folder}/run"\nusername = "app"\npassword_file = "{folder}/password"\n'
            f'[host]\nlabels = {{ env = "{label}" }}\n'
        )
    )
    (folder / "conf.d/shop.toml").write_text(
        f"[resource]\nlayers = {layers}\n[[template]]\n"
        f"contents = \"{{{{ getv('/db') }}}} {{{{ getv('/port') }}}}\"\ndest = \"{folder}/shop.conf\"\n"
    )
    command = [sys.executable, "-m", "etcd_agent.cli", "--config", folder / "agent.toml", "once"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert done.returncode == 0, done.stderr
    return (folder / "shop.conf").read_text(), done.stderr


def test_the_agent_reads_both_spellings_that_it_may(server: LiveServer, tmp_path: Path) -> None:
    with login(server, "root") as client:
        client.put(f"/old/{ENCODED}/port", "1")
        client.put(f"/app/env/{ENCODED}/db", "encoded")
        client.put(f"/app/env/{LABEL}/db", "as written")
        client.put("/app/Default/db", "unused")
    text, messages = once(server, tmp_path, LABEL, ["/app/default", "/old/%{env}", "/app/env/%{env}"])
    assert text == "as written 1"
    assert f"the layer /old/{LABEL} is not read" in messages
    assert "the layer /app/default has no keys, but /app/Default has" in messages


def test_a_program_follows_both_spellings_that_it_may(server: LiveServer) -> None:
    with (
        login(server, "app") as client,
        LiveConfig(client, layers=["/new/%{env}", "/app/live/%H"], labels={"env": LABEL}, host="a b") as live,
    ):
        client.put(f"/new/{LABEL}/a", "label")
        client.put("/app/live/a b/b", "as written")
        client.put("/app/live/a%20b/b", "encoded")
        assert live.wait_for(client.put("/app/live/a%20b/c", "encoded").revision, WAIT_S)
        assert dict(live) == {"a": "label", "b": "as written", "c": "encoded"}


def test_exactly_the_layers_in_another_letter_case_are_reported(server: LiveServer) -> None:
    draw, reported = random.Random(1), 0

    def name() -> str:
        return "".join(draw.choices("aAéÉ-", k=draw.randint(1, 3)))

    names = {name() for _ in range(25)}
    with login(server, "root") as client:
        client.txn(success=[ops.put(f"/1/{each}/key", "") for each in names])
        for layer in sorted({name() for _ in range(40)}):
            warnings: list[str] = []
            finish(readable_layers(client, [[f"/1/{layer}"]], warnings.append))
            others = [each for each in names if each.lower() == layer.lower() and layer not in names]
            assert len(warnings) == bool(others), layer
            assert all(any(f"but /1/{each} has" in text for each in others) for text in warnings)
            reported += len(warnings)
    assert reported
