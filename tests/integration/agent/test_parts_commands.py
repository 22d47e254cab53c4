"""What the commands say and allow while a running agent holds one upstream of a real nginx."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.agent.test_adopt_health import Web
from tests.integration.agent.test_adopt_health import pytestmark as pytestmark
from tests.integration.agent.test_adopt_health import store_url as store_url
from tests.integration.agent.test_adopt_health import web as web
from tests.servers import free_ports
from tests.waiting import WAIT_S, wait_until

SHOP, DOWN = (f"/demo/nginx/upstreams/{site}/servers/1" for site in ("shop", "down"))


@pytest.mark.parametrize("group", ["", "web"])
@pytest.mark.parametrize("mistake", ["typo", "dead", "500"])
def test_a_held_part_is_named_and_refuses_no_other_change(
    web: Web, store_url: str, mistake: str, group: str
) -> None:
    def ctl(*arguments: str) -> tuple[int, str]:
        command = [Path(sys.executable).with_name("etcd-pyctl"), "--endpoints", store_url, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
        return done.returncode, done.stdout + done.stderr

    assert web.adopt("--yes")[0] == 0
    web.hurry()
    with (web.folder / "etc/agent.toml").open("a") as file:
        file.write("\n[report]\nenabled = true\n[plan]\nenabled = true\n")
        file.write(f'[rollout]\ngroup = "{group}"\nbake = "0s"\n' if group else "")
    web.agent.start()
    wait_until(lambda: "APPLIED" in web.command("status")[1], web.agent.tail)
    wrong = {"typo": "a b", "dead": f"127.0.0.1:{free_ports(1)[0]}", "500": web.backends[500]}
    web.client.put(SHOP, wrong[mistake])
    named = f"upstream shop is held ({SHOP}"
    wait_until(lambda: named in web.command("status")[1], web.agent.tail)
    wait_until(lambda: named in ctl("fleet")[1], web.agent.tail)

    status, said = web.command("plan", "--set", f"{DOWN}={web.backends[201]}")
    assert status == 6 and f"held keys are left out: {SHOP}" in said, said
    status, said = ctl("put", "--check", "--wait", DOWN, web.backends[201])
    assert status == 0 and "shop.conf" not in said, said
    wait_until(lambda: web.status_of("down") == 201, web.agent.tail)
    assert web.command("put", f"{DOWN}={web.backends[404]}")[0] == 0
    wait_until(lambda: web.status_of("down") == 404, web.agent.tail)
    assert web.status_of("shop") == 200 and named in ctl("doctor")[1]

    assert "is held" not in ctl("put", DOWN, web.backends[404])[1]
    further = SHOP.replace("/1", "/2")
    assert named in ctl("put", further, wrong[mistake])[1]
    web.client.delete(further)
    wait_until(lambda: f"({SHOP})" in ctl("fleet")[1], web.agent.tail)

    for key in (SHOP, DOWN):
        assert ctl("put", "--check", key, "c d")[0] != 0 and web.command("put", f"{key}=c d")[0] == 3
    assert ctl("put", "--check", SHOP, web.backends[201])[0] == 0
    wait_until(lambda: web.command("status")[0] == 0 and web.status_of("shop") == 201, web.agent.tail)
