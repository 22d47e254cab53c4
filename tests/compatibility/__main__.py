"""`make test-compatibility`: python -m tests.compatibility [--all] [PART | PATTERN ...] [-- PYTEST OPTIONS]

Runs the latest release's tests of public behaviour, unchanged, on today's programs, plugins and library.
A part is a name in PARTS, or `quick`. A pattern matches the release's `FILE::TEST`, as `*test_doctor*` does.
Without --all, a test that equals one of today's is left out.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from fnmatch import fnmatchcase
from pathlib import Path

from tests.compatibility.comparison import Comparison
from tests.compatibility.selection import Suite
from tests.upgrade.__main__ import RELEASES, ROOT

HERE = Path(__file__).parent
PARTS = {
    "plugins": "plugins/* */test_plugin_* */test_database_*",
    "rollouts": "*/fleet/* */test_fleet_* */test_rollout_*",
    "agent": "*/agent/* */convert/* */plugins/*",
    "library": "*/client/* */certificates/* */test_load_balancers.py*",
    "commands": "*/ctl/* */test_docs.py*",
    "server": "*",
}
"""A test belongs to the first part that has a pattern for it."""
QUICK = """
tests/unit/* plugins/*_model.py* plugins/*_plugin.py* plugins/*_readme.py* plugins/*_options.py*
*/test_files_found.py*
"""
"""Patterns for files whose tests are cheap even if none is left out, as after a change of a common helper."""
NOT_QUICK = "*_read_back *::test_any_* *::test_no_value_can_add_* */upgrade/*"
"""The tests among them that try many generated inputs, or wait for a store that is down."""
FILES = (
    "plugins/*/tests/test_*.py",
    "tests/certificates/test_*.py",
    "tests/convert/test_*.py",
    "tests/integration/**/test_*.py",
    "tests/unit/agent/**/test_*.py",
    "tests/unit/client/test_*.py",
    "tests/test_docs.py",
    "tests/test_plugin_guide.py",
)
ABOUT_THE_SOURCE = """
*/test_client_wheel.py* */test_encryption.py* */test_shared_objects.py* */test_wire* */test_growth.py*
*::test_links_have_a_target *::test_mentioned_files_exist *::test_every_target_of_the_makefile
*::test_the_indexes_list_every_document *::test_releases_are_named_by_version *_links_to_its_test
*::test_the_pages_that_the_product_names_exist *_use_the_standard_terms
*::test_every_hook_has_a_test_here* *::test_the_excerpts_are_those_of_logrotate
*::test_no_other_module_creates_verbatim_text
*::test_help_lists_every_command
"""
"""These import nothing private, but they examine the repository or the inside of a program, or demand that
the release's manual has all that exists today."""


def lay_out(commit: str, folder: Path) -> None:
    """Fill the folder with the commit's tests and manual, and with links to today's product."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        sys.exit(f"test-compatibility: cannot read {commit}; in a shallow clone, run `git fetch --unshallow`")
    packages = [path.parent.name for path in ROOT.glob("etcd_*/__init__.py")]
    excluded = [f"--exclude={name}" for name in (*packages, "plugins/*.py", "plugins/*/*.py")]
    extract = ["tar", "-x", "-C", folder, "--anchored", "--no-wildcards-match-slash", *excluded]
    subprocess.run(extract, input=archive.stdout, check=True)
    for name in (*packages, ".venv"):
        (folder / name).symlink_to(ROOT / name)
    # As the package's own module, it is also active in the helpers that run as processes.
    (folder / "tests/__init__.py").symlink_to(HERE / "moved_names.py")
    (folder / "excuses.py").symlink_to(HERE / "excuses.py")


def matches(test: str, patterns: str) -> bool:
    return any(fnmatchcase(test, pattern) for pattern in patterns.split())


def is_in(test: str, wanted: str) -> bool:
    if wanted in PARTS:
        return wanted == next(part for part, patterns in PARTS.items() if matches(test, patterns))
    if wanted == "quick":
        return matches(test, QUICK) and not matches(test, NOT_QUICK)
    return matches(test, wanted)


def public_tests(folder: Path, selection: list[str]) -> list[str]:
    """The public tests of the release in `folder` that are in these parts or patterns."""
    suite = Suite(folder)
    paths = [path for pattern in FILES for path in sorted(folder.glob(pattern))]
    if selection == ["quick"]:  # Reading all other files would take several seconds.
        paths = [path for path in paths if matches(str(path.relative_to(folder)), QUICK)]
    public = [test for path in paths for test in suite.public_tests(path)]
    public = [test for test in public if not matches(test, ABOUT_THE_SOURCE)]
    chosen: list[str] = []
    for wanted in selection:
        if not (tests := [test for test in public if is_in(test, wanted)]):
            sys.exit(f'test-compatibility: no test is in "{wanted}"; parts: quick, {", ".join(PARTS)}')
        chosen += tests
    return list(dict.fromkeys(chosen))


def those_that_differ(folder: Path, tests: list[str]) -> list[str]:
    """The tests of the release in `folder` that equal none of today's."""
    comparison = Comparison(folder, ROOT, FILES)
    differing = [test for test in tests if not comparison.is_kept(test)]
    left_out = f"{len(tests) - len(differing)} of {len(tests)} tests equal one of today's and are left out"
    print(f"test-compatibility: {left_out}; {len(differing) or 'none'} to run", flush=True)
    return differing


def main(arguments: list[str]) -> int:
    end = arguments.index("--") if "--" in arguments else len(arguments)
    selection = [word for word in arguments[:end] if word != "--all"]
    with tempfile.TemporaryDirectory(prefix="etcd-py-release-") as temporary:
        folder = Path(temporary)
        folder.chmod(0o755)  # Some tests run a program as another user.
        lay_out(RELEASES[-1], folder)
        chosen = public_tests(folder, selection or [*PARTS])
        if "--all" not in arguments[:end]:
            chosen = those_that_differ(folder, chosen)
        if not chosen:
            return 0
        (folder / "chosen").write_text("\n".join(chosen))
        files = dict.fromkeys(test.partition("::")[0] for test in chosen)
        # Without the bytecode, each process of pytest would compile all tests again.
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        signal.signal(signal.SIGINT, lambda *_: None)  # pytest gets it too, and must stop its servers
        command = [sys.executable, "-m", "pytest", "-p", "excuses", "--continue-on-collection-errors"]
        return subprocess.call([*command, *files, *arguments[end + 1 :]], cwd=folder)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
