"""The levels of tests: what each selects, the check of skips, the table of CPU times, and the runner of
`make test-release` and `make test-night`."""

import os
import re
import subprocess
import sys
from dataclasses import replace

import pytest

from tests.levels import selection
from tests.levels.run import Part, main, parts_of
from tests.markdown import ROOT, read
from tests.waiting import WAIT_S, result_of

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


def run_pytest(folder, variables, *options):
    return subprocess.run(
        [sys.executable, "-m", "pytest", "--disable-plugin-autoload", *options],
        cwd=folder,
        env={"PYTHONPATH": str(ROOT), **variables},
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


def run_sample(folder, level):
    (folder / "test_sample.py").write_text(SAMPLE)
    (folder / "test_whole_file.py").write_text("import pytest\npytest.importorskip('no_such_module')\n")
    plugins = ["-p", "tests.levels.skips", "-p", "tests.levels.cpu_time"]
    return run_pytest(folder, {"TEST_LEVEL": level}, "-ra", "--continue-on-collection-errors", *plugins)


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


def test_the_release_leaves_only_the_repetitions_on_etcd_to_the_night(monkeypatch):
    monkeypatch.setattr(selection, "CI", {"leave": ["t"], "keep": [], "each_store": ["t/s.py"]})
    chosen = ["t/b.py::x[etcd-py]", "t/b.py::only[3.4]", "t/s.py::x[3.4]", "t/s.py::x[etcd-py]"]
    assert selection.chosen_for_release([*chosen, "t/b.py::x[3.4]"]) == set(chosen)


def test_each_judge_has_a_part_of_the_release():
    """The part `packages` leaves them out, and a test that nothing runs decays."""
    commands = " ".join(part.run for part in parts_of("release").values())
    judges = re.search(r"judges='([^']+)'", read("scripts/test.sh"))[1].split()
    assert [judge for judge in judges if f"tests/packages/booted/{judge}" not in commands] == []


@pytest.mark.parametrize("level", ["release", "night"])
def test_the_parts_name_only_what_exists(level):
    targets = set(re.findall(r"^([a-z0-9-]+):", read("Makefile"), re.MULTILINE))
    for name, part in parts_of(level).items():
        assert {each for each in part.needs if not each.startswith("setup-")} <= targets, name
        for path in re.findall(r"\b(?:tests|scripts|packaging)/[\w./]+", part.run):
            assert (ROOT / path).exists(), name


def test_a_part_on_booted_machines_needs_them_and_the_packages():
    for name, part in parts_of("release").items():
        if re.search("test.sh (booted|packages)", part.run):
            assert {"rpm", "deb"} & set(part.needs) and "machines" in " ".join(part.needs), name


SEEDS = """
import pytest

@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("story", "ab")
def test_story(story, seed):
    assert (story, seed) != ("b", 0)

@pytest.mark.parametrize("first", [0, 30])
def test_batch(first):
    pass

def test_without_a_seed():
    pass
"""


def test_a_budget_gives_each_story_the_same_share_of_its_seeds(tmp_path):
    (tmp_path / "test_seeds.py").write_text(SEEDS)

    def run(minutes):
        done = run_pytest(tmp_path, {}, "-v", "-p", "tests.levels.budget", f"--minutes={minutes}")
        return done.returncode, " ".join(re.findall(r"\[(\S+)\] (?:PASSED|FAILED)", done.stdout))

    assert run(60) == (1, "a-3 b-3 30 a-2 b-2 a-1 b-1 0 a-0 b-0")
    assert run(0) == (0, "a-3")


def test_the_pages_that_a_test_reads_are_noted(tmp_path):
    names = ["README.md", "docs/../docs/upgrading.md", "Makefile", "README.md"]
    (tmp_path / "other.md").touch()
    (tmp_path / "test_reading.py").write_text(
        f"from tests.markdown import read\ndef test_it(): [*map(read, {names}), open('other.md').close()]"
    )
    done = run_pytest(tmp_path, {"TEST_PAGES_READ": str(tmp_path / "read")}, "-p", "tests.levels.pages")
    assert done.returncode == 0, done.stdout
    assert (tmp_path / "read").read_text() == "README.md\ndocs/upgrading.md\n"


@pytest.fixture
def tree(tmp_path):
    """A repository with three parts, which note their runs. The second fails until a file exists."""
    subprocess.run(["git", "init", "-q", tmp_path], check=True, timeout=WAIT_S)
    (tmp_path / ".gitignore").write_text("build/\n")
    parts = {name: Part(f"echo {name} >>build/ran") for name in "abc"}

    def run(*wanted):
        status = main("release", list(wanted), tmp_path, parts, processors=2)
        ran = tmp_path / "build/ran"
        names = ran.read_text().split() if ran.exists() else []
        ran.unlink(missing_ok=True)
        return status, "".join(names)

    def extend(name, command="true", **fields):
        parts[name] = replace(parts[name], run=f"{parts[name].run} && {command}", **fields)

    run.extend = extend
    extend("b", "test -e mended")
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


def test_an_edit_during_a_run_leaves_no_result(tree):
    tree.extend("a", "touch edited")
    assert tree("a") == (1, "a")


def test_an_edit_of_a_page_voids_only_the_parts_that_have_read_it(tree, tmp_path):
    for name in ("mended", "read.md", "other.md"):
        (tmp_path / name).touch()
    tree.extend("b", 'echo read.md >>"$TEST_PAGES_READ"')
    tree.extend("c", reads_all_pages=True)
    assert tree() == (0, "abc")
    for name, repeated in (("other.md", "c"), ("new.md", "c"), ("read.md", "bc")):
        (tmp_path / name).write_text("edited")
        assert tree() == (0, repeated)
    (tmp_path / "read.md").unlink()
    assert tree() == (0, "bc")


def test_parts_run_side_by_side_as_far_as_the_processors_allow(tree):
    """Each of the two parts ends only when the other has begun."""
    tree.extend("a", "mkfifo build/meeting && cat build/meeting", cores=2)
    tree.extend("c", "until test -p build/meeting; do sleep 0.1; done && echo >build/meeting", cores=1)
    tree.extend("b", cores=2)
    assert result_of(tree) in ((1, "acb"), (1, "cab"))


def test_what_the_parts_need_is_built_once_and_before_them(tree, tmp_path):
    (tmp_path / "Makefile").write_text(
        ".PHONY: rpm\nrpm:\n\techo R >>build/ran\n\ttest ! -e broken\ntest: rpm\n"
    )
    for name in "ac":
        tree.extend(name, "make test", needs=["rpm"])
    assert tree("[ac]") == (0, "Rac")
    (tmp_path / "broken").touch()
    assert tree("[ac]") == (1, "R")


def test_an_interrupted_release_run_goes_on_where_it_stopped(tree, tmp_path):
    (tmp_path / "mended").touch()
    tree.extend("b", f"test -e build/again || {{ kill -INT {os.getpid()}; exec sleep 3600; }}")
    assert tree() == (1, "ab")
    (tmp_path / "build/again").touch()
    assert tree() == (0, "bc")


def test_an_unknown_part_is_refused_before_any_runs(tree, capsys):
    assert tree("a", "typo") == (2, "")
    assert 'no part "typo"; expected one of a, b, c' in capsys.readouterr().err
