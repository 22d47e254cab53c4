"""The watches of real clients while an administrator switches authentication and sets passwords."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import requests

from etcd_client import Client, EtcdError
from etcd_client.admin.users import Users
from etcd_client.v2.watch import WatchV2
from tests.etcd_programs import newest_utility
from tests.limits import etcdctl_command
from tests.proxies import Proxy
from tests.servers import EtcdPy
from tests.waiting import WAIT_S, wait_until

GO = newest_utility()
pytestmark = pytest.mark.skipif(GO is None, reason="etcdctl 3.5 or later is not installed")


def of_the_library(
    stack: ExitStack, values: Iterable[str], cancel: Callable[[], None]
) -> Callable[[], list[str]]:
    """Follow a watch in a thread. The result gives its values so far, and "refused" after an error."""
    seen: list[str] = []

    def follow() -> None:
        try:
            for value in values:
                seen.append(value)
        except EtcdError:
            seen.append("refused")

    thread = threading.Thread(target=follow)
    thread.start()
    stack.callback(thread.join, WAIT_S)
    stack.callback(cancel)
    return seen.copy


def of_etcdctl(stack: ExitStack, url: str, output: Path) -> Callable[[], list[str]]:
    """As `of_the_library`, with the Go client."""
    assert GO is not None
    command = [*etcdctl_command(GO.folder / "etcdctl"), f"--endpoints={url}", "--user=app:secret"]
    with output.open("wb") as file:
        process = subprocess.Popen(
            [*command, "watch", "--rev=1", "k"],
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.DEVNULL,
        )
    stack.callback(process.wait, WAIT_S)
    stack.callback(process.kill)

    def seen() -> list[str]:
        end = [] if process.poll() is None else ["refused"]
        return output.read_text().split()[2::3] + end

    return seen


def test_watches_go_on_until_the_permission_is_gone(tmp_path: Path) -> None:
    with ExitStack() as stack:
        server = stack.enter_context(EtcdPy(tmp_path, flags=["--bcrypt-cost=4"]))
        proxy = stack.enter_context(Proxy("grpc-proxy", tmp_path, f"--endpoints={server.url}"))
        root, app = (
            stack.enter_context(Client(server.url, user=name, password="secret")) for name in ("root", "app")
        )
        users = Users(root)
        for name in ("root", "app"):
            users.add_user(name, "secret")
            users.grant_role(name, "root")
        v3, v2 = app.watch("k", start_revision=1), WatchV2(app.pages(), "/k", start_index=1)
        watches = [
            of_the_library(
                stack, (each.kv.value.decode() for batch in v3 for each in batch.events), v3.cancel
            ),
            of_the_library(stack, (each.node.value for each in v2), v2.cancel),
            of_etcdctl(stack, server.url, tmp_path / "direct"),
            of_etcdctl(stack, proxy.url, tmp_path / "proxied"),
        ]
        expected: list[str] = []

        def write(value: str, seen_as: str) -> None:
            root.put("k", value)
            auth = ("root", "secret")
            requests.put(
                f"{server.url}/v2/keys/k", {"value": value}, auth=auth, timeout=WAIT_S
            ).raise_for_status()
            expected.append(seen_as)
            for number, seen in enumerate(watches):
                wait_until(lambda seen=seen: len(seen()) >= len(expected), f"{value} at watch {number}")  # type: ignore[misc]
                assert seen() == expected, number

        write("open", "open")
        set_password = partial(users.change_password, "app", "secret")
        for step, change in enumerate([users.enable, set_password, users.disable, users.enable]):
            change()
            write(str(step), str(step))

        # Logins of one address, through the proxy: each third has an old password.
        def log_in(password: str) -> int:
            body = {"name": "app", "password": password}
            return requests.post(f"{proxy.url}/v3/auth/authenticate", json=body, timeout=WAIT_S).status_code

        with ThreadPoolExecutor(30) as pool:
            assert list(pool.map(log_in, ["old", "secret", "secret"] * 10)) == [400, 200, 200] * 10

        users.revoke_role("app", "root")
        write("private", "refused")
