"""Runs the everyday tasks and the guide to gunicorn, as they are printed, on `m1` of the first hour."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import gunicorn

from tests import markdown
from tests.packages.booted.computer import Computer
from tests.packages.booted.first_hour import follow

EVERYDAY_TASKS = "\n".join(
    markdown.section(markdown.read(f"docs/how-to/{page}.md"), heading)
    for page, heading in (
        ("rollouts", "Finding a change"),
        ("rollouts", "Changing many keys together"),
        ("rollouts", "Revert"),
        ("environments", "One host differs"),
        ("secrets", "Declaring a secret"),
        ("monitoring", "What `doctor` tells you"),
    )
)
"""The examples with the keys below /billing/, in the order in which they build on each other."""
GUNICORN = markdown.section(markdown.read("docs/how-to/services.md"), "Restarting gunicorn without downtime")
_TIMES_AND_REVISIONS = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d|(?<=revision )\d+")


def follow_page(computer: Computer, page: str) -> None:
    """Save the files of a page, and run its `$` lines."""
    for block in markdown.blocks(page):
        if named := re.search(r"`(/[^`]+)`:$", block.before):
            computer.write(named[1], block.text)
        elif block.language == "console":
            follow(computer, _TIMES_AND_REVISIONS.sub("...", block.text))


def install_gunicorn(computer: Computer) -> None:
    """Stand in for the guide's pip, as the machine has no index. The packages lend the dependencies."""
    computer.shell("python3 -m venv --without-pip /srv/shop/venv")
    (modules,) = computer.root.glob("srv/shop/venv/lib/python*/site-packages")
    shutil.copytree(Path(gunicorn.__file__).parent, modules / "gunicorn")
    computer.shell(
        "python3 -m zipfile -e /usr/share/etcd-py-client/*.whl /srv/shop/venv/lib/python*/site-packages"
    )
    (modules / "dependencies.pth").write_text("/usr/lib/etcd-py/site-packages\n")
    launcher = "#!/srv/shop/venv/bin/python\nfrom gunicorn.app.wsgiapp import run\nrun()\n"
    computer.write("/srv/shop/venv/bin/gunicorn", launcher, 0o755)
