"""A test of the release is left out only if today's has the same code, helpers and files."""

import pytest

from tests.compatibility.comparison import Comparison

TEST = "tests/unit/test_a.py"
RELEASE = {
    TEST: """
import pytest
from etcd_client import Client
from tests import pages
from tests.helpers import automatic, connect, store
from tests.limits import REQUEST_S, expiring
from tests.waiting import WAIT_S, FOREVER_S

pytestmark = pytest.mark.filterwarnings("error")
CASES = [1, 2]
CASES.append(3)

@pytest.fixture
def port(): return 80
@pytest.fixture(name="by_text")
def _by_text(): return "text"

@pytest.mark.usefixtures("by_text")
@pytest.mark.parametrize("case", CASES)
def test_it(case, store, of_the_folder):
    '''Docstring.'''
    assert Client(connect(timeout_s=5), retries=7, limit_s=WAIT_S).get(pages.read("docs/guide.md"))  # comment
    assert pages.read(f"docs/how-to/{case}.md") and pages.examples() and run("-m", "tests.program")

def test_other(): assert "other"
""",
    "tests/helpers.py": """
import pytest
from tests.waiting import wait_until
TABLE = []
def case(function): TABLE.append(function)
@case
def registered(): return "registered"
def connect(**options): return wait_until(inner), TABLE
def inner(): return "inner"
def unused(): return "unused"
@pytest.fixture
def store(port): return "store"
@pytest.fixture(autouse=True)
def automatic(): return "automatic"
""",
    "tests/pages.py": """
from pathlib import Path
ROOT = Path(__file__).parent.parent
def read(path): return (ROOT / path).read_text()
def examples(): return list((ROOT / "examples").iterdir())
def unread(): return "unread"
""",
    "tests/program.py": "def main(): print('program')",
    "tests/waiting.py": "WAIT_S = 120\ndef wait_until(reached): return 'polls'",
    "tests/unit/conftest.py": """
import pytest
@pytest.fixture
def of_the_folder(): return "folder"
def pytest_generate_tests(metafunc): return "generated"
""",
    "conftest.py": """
import gc, pytest
gc.set_threshold(1000)
@pytest.fixture
def of_the_root(): return "root"
@pytest.fixture(autouse=True)
def for_all(): return "all"
""",
    "docs/guide.md": "text",
    "docs/unread.md": "text",
    "docs/how-to/1.md": "text",
    "examples/a/b.toml": "text",
}


def is_kept(folder, today, release=RELEASE):
    for side, files in (("release", release), ("today", today)):
        for name, text in files.items():
            (folder / side / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / side / name).write_text(text)
    return Comparison(folder / "release", folder / "today", ["tests/**/test_*.py"]).is_kept(
        f"{TEST}::test_it"
    )


def changed(file, old, new):
    assert old in RELEASE[file]
    return RELEASE | {file: RELEASE[file].replace(old, new)}


@pytest.mark.parametrize(
    ("file", "old", "new"),
    [
        (TEST, "def test_it", "def test_renamed"),
        (TEST, "retries=7", "retries=7.0"),
        (TEST, ", retries=7", ""),
        (TEST, "timeout_s=5", "timeout_s=6"),
        (TEST, "timeout_s=5", "timeout_s=expiring(6)"),
        (TEST, "timeout_s=5", ""),
        (TEST, "limit_s=WAIT_S", "limit_s=1"),
        (TEST, "timeout_s=5", "timeout_s=FOREVER_S"),
        (TEST, "connect(timeout_s=5)", "WAIT_S"),
        (TEST, "[1, 2]", "[1]"),
        (TEST, "append(3)", "append(4)"),
        (TEST, '"error"', '"ignore"'),
        (TEST, "from etcd_client import", "from etcd_client.aio import"),
        (TEST, "return 80", "return 81"),
        (TEST, 'return "text"', "pass"),
        (TEST, "import automatic, ", "import "),
        ("tests/helpers.py", '"inner"', "0"),
        ("tests/helpers.py", '"store"', "0"),
        ("tests/helpers.py", '"automatic"', "0"),
        ("tests/helpers.py", '"registered"', "0"),
        ("tests/pages.py", "read_text", "read_bytes"),
        ("tests/program.py", "'program'", "0"),
        ("tests/unit/conftest.py", '"folder"', "0"),
        ("tests/unit/conftest.py", '"generated"', "0"),
        ("docs/guide.md", "text", "new"),
        ("docs/how-to/1.md", "text", "new"),
        ("examples/a/b.toml", "text", "new"),
    ],
)
def test_a_change_of_anything_that_a_test_reaches_counts(tmp_path, file, old, new):
    assert not is_kept(tmp_path, changed(file, old, new))


@pytest.mark.parametrize(
    ("file", "old", "new"),
    [
        (TEST, "Docstring.", "Other words."),
        (TEST, "# comment", ""),
        (TEST, '"other"', "0"),
        (TEST, "timeout_s=5", "timeout_s=WAIT_S"),
        (TEST, "timeout_s=5", "timeout_s=expiring(5)"),
        (TEST, "limit_s=WAIT_S", "limit_s=REQUEST_S"),
        (TEST, ", limit_s=WAIT_S", ""),
        (TEST, "retries=7", "retries=7, timeout_s=WAIT_S"),
        ("tests/helpers.py", '"unused"', "0"),
        ("tests/pages.py", '"unread"', "0"),
        ("tests/waiting.py", "120", "200"),
        ("conftest.py", "1000", "2000"),
        ("conftest.py", '"all"', "0"),
        ("docs/unread.md", "text", "new"),
    ],
)
def test_other_changes_do_not_count(tmp_path, file, old, new):
    assert is_kept(tmp_path, changed(file, old, new))


def test_a_fixture_of_the_root_counts_for_a_test_that_asks_for_it(tmp_path):
    asking = {TEST: "def test_it(of_the_root): pass"}
    assert is_kept(tmp_path / "same", RELEASE | asking, RELEASE | asking)
    assert not is_kept(tmp_path / "other", changed("conftest.py", '"root"', "0") | asking, RELEASE | asking)


def test_a_test_and_its_helpers_may_move(tmp_path):
    today = changed(TEST, "tests.helpers", "tests.support")
    today["tests/support.py"] = today.pop("tests/helpers.py")
    today["tests/unit/agent/test_b.py"] = today.pop(TEST)
    assert is_kept(tmp_path, today)


def test_a_removed_page_counts(tmp_path):
    assert not is_kept(tmp_path, {name: text for name, text in RELEASE.items() if name != "docs/guide.md"})


def test_an_import_that_cannot_be_followed_counts_as_a_change(tmp_path):
    both = changed(TEST, "import automatic, connect, store", "import *")
    assert not is_kept(tmp_path, both, both)
