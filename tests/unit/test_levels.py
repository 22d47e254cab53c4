"""The three levels of tests: what CI selects, its check of skips, its table of CPU times, and the runner of
`make test-release`."""

import os
import re
import subprocess
import sys

import pytest

from tests.levels import release, selection
from tests.markdown import ROOT, read
from tests.waiting import WAIT_S

SAMPLE = """
import pytest, subprocess, sys

def test_works():
    subprocess.run([sys.executable, "-Sc", "import time\\nwhile time.process_time() < 0.5: pass"], check=True)

def test_listed():
    pytest.skip("etcd records no times")

@pytest.mark.skipif(True, reason="nginx is not installed")
def test_unlisted():
    pass

@pytest.mark.xfail
def test_excused():
    assert False
"""


def run_sample(folder, level):
    (folder / "test_sample.py").write_text(SAMPLE)
    (folder / "test_whole_file.py").write_text("import pytest\npytest.importorskip('no_such_module')\n")
    plugins = ["-p", "tests.levels.skips", "-p", "tests.levels.cpu_time", "--disable-plugin-autoload"]
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-ra", "--continue-on-collection-errors", *plugins],
        cwd=folder,
        env={"PYTHONPATH": str(ROOT), "TEST_LEVEL": level},
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


def test_ci_fails_an_unlisted_skip_and_counts_the_time_of_children(tmp_path):
    done = run_sample(tmp_path, "ci")
    assert done.returncode == 1
    assert "1 passed, 1 skipped, 1 xfailed, 2 errors" in done.stdout
    assert 'does not list the reason "nginx is not installed"' in done.stdout
    assert float(re.search(r"^ +(\S+) +\S+  test_sample.py$", done.stdout, re.MULTILINE)[1]) >= 0.5


def test_a_run_by_hand_may_skip(tmp_path):
    done = run_sample(tmp_path, "")
    assert done.returncode == 0
    assert "1 passed, 3 skipped, 1 xfailed" in done.stdout


def test_the_longest_entry_decides_and_etcd_is_left_to_its_own_tests(monkeypatch):
    table = {"leave": ["t/a", "t/a/k.py::slow"], "keep": ["t/a/k.py"], "each_store": ["t/s.py"]}
    monkeypatch.setattr(selection, "CI", table)
    chosen = ["t/ab.py::x", "t/a/k.py::slower", "t/b.py::x[etcd-py]", "t/b.py::only[3.4]"]
    chosen += ["t/s.py::x[3.4]", "t/s.py::x[etcd-py]"]
    left = ["t/a/b.py::x", "t/a/k.py::slow[1]", "t/b.py::x[3.4]", "t/b.py::x[3.5]"]
    assert selection.chosen_for_ci(chosen + left) == set(chosen)


def test_the_selection_names_only_what_exists():
    for name in (name for names in selection.CI.values() for name in names):
        path, _, test = name.partition("::")
        assert (ROOT / path).exists(), name
        assert not test or f"def {test.partition('[')[0]}(" in read(path), name


def test_each_target_of_tests_belongs_to_a_level():
    """A target that nothing runs decays."""
    targets = set(
        re.findall(r"^(test[a-z0-9-]*|fuzz|soak|bench-growth):.*##", read("Makefile"), re.MULTILINE)
    )
    commands = [*release.PARTS.values(), *re.findall(r"^ *step .*", read(".ci/run"), re.MULTILINE)]
    called = set(" ".join(commands).split())
    # The release has test-all and test-long in several parts. test-install needs a container of EL.
    assert targets - called == {"test-release", "test-all", "test-long", "test-install"}


@pytest.fixture
def tree(tmp_path):
    """A repository with three parts, which note their runs. The second fails until a file exists."""
    subprocess.run(["git", "init", "-q", tmp_path], check=True, timeout=WAIT_S)
    (tmp_path / ".gitignore").write_text("build/\n")
    parts = {name: f"echo {name} >>build/ran" for name in "abc"}
    parts["b"] += "; test -e mended"

    def run(*wanted):
        status = release.main(list(wanted), tmp_path, parts)
        ran = tmp_path / "build/ran"
        names = ran.read_text().split() if ran.exists() else []
        ran.unlink(missing_ok=True)
        return status, "".join(names)

    run.parts = parts
    return run


def test_a_release_run_goes_on_after_a_failure_and_repeats_only_that(tree, capsys):
    assert tree() == (1, "abc")
    rows = [line.split()[::2] for line in capsys.readouterr().out.splitlines()[-3:]]
    assert rows == [["a", "passed"], ["b", "FAILED"], ["c", "passed"]]
    assert tree() == (1, "b")
    assert tree("[ac]") == (0, "")


def test_a_result_holds_only_for_its_source(tree, tmp_path, capsys):
    tree()
    (tmp_path / "mended").touch()
    assert tree("c") == (0, "c")
    assert re.search(r"^a +0  not run on this source", capsys.readouterr().out, re.MULTILINE)
    assert tree() == (0, "ba")


def test_an_interrupted_release_run_goes_on_where_it_stopped(tree, tmp_path):
    (tmp_path / "mended").touch()
    tree.parts["b"] += f"; test -e build/again || {{ kill -INT {os.getpid()}; exec sleep 3600; }}"
    assert tree() == (1, "ab")
    (tmp_path / "build/again").touch()
    assert tree() == (0, "bc")


def test_an_unknown_part_is_refused_before_any_runs(tree, capsys):
    assert tree("a", "typo") == (2, "")
    assert 'no part "typo"; expected one of a, b, c' in capsys.readouterr().err
