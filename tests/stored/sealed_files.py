"""A fixture's agent with a sealed value in a template, and with whole files: plain, sealed, and a link."""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.stored.agent import Agent
from tests.stored.packing import WORKING_DIRECTORY
from tests.stored.proposals import ctl

SITE, USERS, PASSWORD = "listen 80;\r\n# größer\n", "ann:secret\n", "hunter2"
_WHOLE_FILES = f"""\
[resource]
prefix = "/edge"
keys = ["/"]
[[template]]
copy = "/"
dest = "{WORKING_DIRECTORY}/edge"
[reload]
cmd = 'echo edge >>"$FIXTURE/reloads"'
"""


def agent_of(programs: Path, folder: Path, url: str) -> Agent:
    return Agent(programs, folder / "agent/sealed", url, has_group=False)


def write(programs: Path, agent: Agent, url: str) -> None:
    def run(*arguments: str) -> str:
        done = ctl(programs, url, *arguments)
        assert done.returncode == 0, done
        return done.stdout

    agent.add_resource("shop")
    agent.write("conf.d/edge.toml", _WHOLE_FILES)
    (agent.folder / "edge").mkdir()
    for prefix in ("shop", "edge"):
        agent.write(f"{prefix}.key", run("secret", "keygen", f"/{prefix}/"))
        agent.run("secret", "add", f"{prefix}.key")
    run("put", "/shop/value", PASSWORD, "--seal")
    with tempfile.TemporaryDirectory() as temporary:
        repository = Path(temporary)
        for name in ("available", "enabled"):
            (repository / name).mkdir()
        (repository / "available/shop").write_bytes(SITE.encode())
        (repository / "enabled/shop").symlink_to("../available/shop")
        run("apply", temporary, "--files", "--prefix", "/edge/", "--yes")
    run("put", "/edge/users", USERS, "--seal")
    agent.run("once")


def files_of(agent: Agent) -> dict[str, str]:
    """Return the text of each file that the agent has written."""
    paths = [agent.folder / "shop.conf", *(agent.folder / "edge").rglob("*")]
    return {
        str(path.relative_to(agent.folder)): path.read_bytes().decode() for path in paths if path.is_file()
    }
