"""The manual holds together: links, named files and make targets exist, and its first commands run."""

from __future__ import annotations

import doctest
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
import requests

import etcd_ctl as ctl
from etcd_server.api.methods import METHODS, Kind
from etcd_server.services.member.engine import SERVED
from etcd_server.transport.metrics.exposition import FIELDS
from tests import markdown, servers
from tests.markdown import ROOT, code, read, rows, section
from tests.waiting import SCENARIO_S, WAIT_S

DOCUMENTS = tuple(
    str(path.relative_to(ROOT))
    for pattern in (
        "*.md",
        "docs/**/*.md",
        "etcd_*/**/*.md",
        "plugins/*.md",
        "plugins/*/*.md",
        "tests/**/*.md",
        "benchmarks/*.md",
        "console/*.md",
        "wire/*.md",
    )
    for path in sorted(ROOT.glob(pattern))
)


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a running member."""
    if servers.etcd_py_command() is None:
        pytest.skip("etcd-py is not built")
    with servers.start_server("etcd-py", tmp_path_factory.mktemp("member")) as member:
        yield member.url


# --- what the manual says of a member's ports ---------------------------------------------------------------


def test_all_rpcs_are_served() -> None:
    assert METHODS.keys() == SERVED


def test_the_gateway_answers_at_each_path(url: str) -> None:
    for path in (each for rpc in METHODS.values() if rpc.kind is Kind.UNARY for each in rpc.gateway_paths):
        for prefix in ("/v3/", "/v3beta/"):
            # Locks and elections have no other errors than 500; this lease does not exist.
            is_lock = path.startswith(("/v3/lock/", "/v3/election/"))
            body = '{"lease": 9}' if path in ("/v3/lock/lock", "/v3/election/campaign") else "{}"
            status = requests.post(url + path.replace("/v3/", prefix), body, timeout=WAIT_S).status_code
            # 404: the lease does not exist.
            assert status in ((500,) if is_lock else (200, 400, 404)), path
            assert requests.get(url + path, timeout=WAIT_S).status_code == 405
    assert requests.post(f"{url}/v3/kv/nothing", "{}", timeout=WAIT_S).status_code == 404


def test_a_put_through_the_gateway(url: str) -> None:
    answer = requests.post(f"{url}/v3/kv/put", '{"key": "L2E=", "value": "MQ=="}', timeout=WAIT_S)
    expected = '{"header":{"cluster_id":"...","member_id":"...","revision":"2","raft_term":"2"}}'
    assert_like(answer.text, expected, "put")


def test_every_http_endpoint(url: str) -> None:
    checks = {
        "/livez": ["serializable_read"],
        "/readyz": ["data_corruption", "disk_space", "linearizable_read", "non_learner", "serializable_read"],
    }
    below = [f"{page}/{name}" for page, names in checks.items() for name in names]
    for page in (*checks, *below, "/health", "/version", "/metrics", "/debug/vars"):
        assert requests.get(url + page, timeout=WAIT_S).status_code == 200, page
    for page, names in checks.items():
        listed = requests.get(f"{url}{page}?verbose", timeout=WAIT_S).text
        assert sorted(re.findall(r"\[\+\](\w+) ok", listed)) == names
    assert requests.get(f"{url}/metrix", timeout=WAIT_S).status_code == 404


def test_the_fields_of_the_version_endpoint(url: str) -> None:
    fields = set(requests.get(f"{url}/version", timeout=WAIT_S).json())
    assert fields == {"etcdserver", "etcdcluster", "storage", "etcdpy"}


def test_a_member_serves_the_metrics_of_its_tables(url: str) -> None:
    measured = {(kind.name, kind.type) for _, _, kind in FIELDS}
    page = requests.get(f"{url}/metrics", timeout=WAIT_S).text
    shown = set(re.findall(r"^# TYPE (\S+) (\S+)$", page, re.MULTILINE))
    assert measured <= shown
    besides = {name for name, _ in shown - measured}
    assert {name for name in besides if not name.startswith(("process_", "promhttp_"))} == {
        "os_fd_used",
        "os_fd_limit",
        "go_goroutines",
        "go_threads",
    }


# --- the client -------------------------------------------------------------------------------------------


def all_commands(group: click.Group, names: str = "") -> dict[str, click.Command]:
    """Every command below a group, by its words: "cert renew"."""
    found: dict[str, click.Command] = {}
    for name, command in group.commands.items():
        words = f"{names} {name}".strip()
        found |= all_commands(command, words) if isinstance(command, click.Group) else {words: command}
    return found


def test_no_summary_of_a_command_is_cut_off() -> None:
    groups = [
        ctl.commands,
        *(group for group in ctl.commands.commands.values() if isinstance(group, click.Group)),
    ]
    for group in groups:
        width = 72 - max(map(len, group.commands))  # on a terminal of 80 columns
        assert not [
            name
            for name, command in group.commands.items()
            if command.get_short_help_str(width).endswith("...")
        ]


# --- all programs -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("program", "status"), [("etcd_server.cli", 2), ("etcd_agent.cli.main", 2), ("etcd_ctl", 1)]
)
@pytest.mark.parametrize("arguments", [["--nonsense"], ["nonsense"]])
def test_a_wrong_command_line(program: str, status: int, arguments: list[str]) -> None:
    command = [sys.executable, "-c", f"import sys; from {program} import main; sys.exit(main())", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (status, "", 1), done.stderr
    assert done.stderr.startswith(("etcd-py", "Error: ")) and "--help" in done.stderr


# --- targets, links and paths -----------------------------------------------------------------------------


def test_every_target_of_the_makefile() -> None:
    targets = set(re.findall(r"^([a-z0-9-]+):.*##", read("Makefile"), re.MULTILINE))
    table = {
        code(cells[0])[0].removeprefix("make ")
        for cells in rows(section(read("CONTRIBUTING.md"), "Commands"))
    }
    assert table == targets
    mentioned = {
        (path, name) for path in DOCUMENTS for name in re.findall(r"[`\n]make ([a-z0-9-]+)", read(path))
    }
    rules = set(re.findall(r"^([a-z0-9-]+):", read("Makefile"), re.MULTILINE)) | {"bench-agent"}
    assert {(path, name) for path, name in mentioned if name not in rules and "setup-" not in name} == set()


@pytest.mark.parametrize("path", DOCUMENTS)
def test_links_have_a_target(path: str) -> None:
    for link in (*markdown.links(read(path)), *re.findall(r' src(?:set)?="([^"]+)"', read(path))):
        if not link.startswith(("http://", "https://")):
            target, _, place = link.partition("#")
            target_path = (ROOT / path).parent.joinpath(target) if target else ROOT / path
            assert target_path.exists(), link
            if place and target_path.suffix == ".py":
                assert f"\ndef {place}(" in target_path.read_text(), f"{link}: there is no such test"
            elif place:
                assert place in markdown.anchors(target_path.read_text()), f"{link}: there is no such heading"


@pytest.mark.parametrize("path", DOCUMENTS)
def test_mentioned_files_exist(path: str) -> None:
    """Paths in backticks that begin with a folder of the repository."""
    present = {each.name for each in ROOT.iterdir() if each.is_dir() and not each.name.startswith(".")}
    folders = "|".join(present - {"build"})  # What it has depends on the targets that were made.
    for name in re.findall(rf"`((?:{folders})/[\w./*-]+)`", read(path)):
        assert any(ROOT.glob(name.rstrip("/").replace("NAME", "*"))), name


def test_the_pages_that_the_product_names_exist() -> None:
    """Messages, man pages, alerts and the console name pages, and sometimes a "heading" in one."""
    patterns = ("etcd_*/**/*.py", "etcd_agent/samples/*", "plugins/*/*.py", "packaging/**/*", "*/src/**/*")
    named = [
        (path, heading, page)
        for pattern in patterns
        for path in ROOT.glob(pattern)
        if path.is_file() and path.suffix != ".pyc"
        for heading, page in re.findall(
            r'(?:"([^"\n]+)" in )?\b((?:docs|plugins)/[\w/-]+\.md)', path.read_text(errors="replace")
        )
    ]
    assert {".py", ".ts", ".yml", ".sample"} <= {path.suffix for path, _, _ in named}
    for path, heading, page in named:
        assert (ROOT / page).is_file(), f"{path} names {page}"
        assert not heading or section(read(page), heading.replace("\\", ""))


def test_the_indexes_list_every_document() -> None:
    indexes = (ROOT / "docs/README.md", ROOT / "docs/adr/README.md", ROOT / "docs/reference/plugins.md")
    listed = {index.parent / link for index in indexes for link in markdown.links(index.read_text())}
    assert set((ROOT / "docs").rglob("*.md")) - listed == {indexes[0]}


STANDARD_TERMS = {
    r"\bfor good(?! \w)": "permanently",
    r"\banew\b": "again",
    r"(?<!certificate )\bauthorit(y|ies)\b": "CA",
    r"\b(certificate|CA)s? (that )?ends? (after|within|soon)\b": "expires",
    r"\bhealth pages?\b": "endpoint",
    r"\bhealth tests?\b": "health check",
    r"(?<!adopt )\b(sub)?folders?\b": "directory",
    r"\bmend(s|ed)?\b": "fix",
}
"""Wording that readers do not search for, and the term that they do."""
MANUAL = [path for path in DOCUMENTS if re.match(r"docs/(?!adr/)|plugins/\w+/README|README", path)]


def unusual_words(text: str) -> dict[str, str]:
    prose = " ".join(re.sub(r"`[^`]*`", "CODE", text).split())
    found = ((re.search(pattern, prose, re.IGNORECASE), term) for pattern, term in STANDARD_TERMS.items())
    return {match[0]: term for match, term in found if match}


def test_the_manual_and_the_help_use_the_standard_terms() -> None:
    assert unusual_words("It is lost for\ngood.") == {"for good": "permanently"}
    assert unusual_words("For good reasons, a certificate authority ignores `:authority`.") == {}
    texts = {path: read(path) for path in MANUAL}
    texts |= {name: each.get_help(click.Context(each)) for name, each in all_commands(ctl.commands).items()}
    assert {name: words for name, text in texts.items() if (words := unusual_words(text))} == {}


def test_no_guide_sends_its_reader_to_a_design_note() -> None:
    guides = [path for path in MANUAL if re.match(r"docs/(how-|tutorials/|troubleshooting|upgrading)", path)]
    links = [(path, link) for path in guides for link in markdown.links(read(path))]
    assert links and [each for each in links if re.search(r"adr/|DESIGN\.md", each[1])] == []


def test_releases_are_named_by_version() -> None:
    commits = re.findall(r"\| `([0-9a-f]{7})\w*` \|", read("docs/upgrading.md"))
    named = [(path, commit) for path in MANUAL for commit in commits for _ in re.findall(commit, read(path))]
    assert commits and named == [("docs/upgrading.md", commit) for commit in commits]


def test_each_claim_about_the_agent_links_to_its_test() -> None:
    text = section(read("docs/reference/comparison.md"), "With confd and others")
    claims = [cells[4] for cells in rows(text.partition("\n### ")[0]) if len(cells) == 5]
    assert len(claims) > 20
    assert [claim for claim in claims if not markdown.links(claim)] == []


# --- the README's tour ------------------------------------------------------------------------------------

SEPARATOR = "\x1e"


def assert_like(got: str, expected: str, what: str) -> None:
    """Compare texts; "..." in `expected` matches any text."""
    checker = doctest.OutputChecker()
    example = doctest.Example(what, expected)
    if not checker.check_output(example.want, got and got.rstrip("\n") + "\n", doctest.ELLIPSIS):
        raise AssertionError(f"{what}\n{checker.output_difference(example, got, doctest.ELLIPSIS)}")


def as_script(blocks: list[markdown.Block]) -> tuple[str, list[tuple[str, str]]]:
    """The blocks as one shell script, and for each part its commands and their expected output."""
    script, parts = ["set -e"], []
    for block in blocks:
        match block.language:
            case "sh":
                script += ["printf '\\036'", block.text]
                parts.append((block.text, ""))
            case "text":
                parts[-1] = (parts[-1][0], block.text)
            case "python":
                (name,) = re.findall(r"Save it as `(.*?)`", block.before)
                script.append(f"cat > {name} <<'END OF FILE'\n{block.text}END OF FILE\n")
            case other:
                raise AssertionError(f"a block of {other!r} in the tour")
    return "\n".join(script), parts


TOUR = markdown.blocks(section(read("README.md"), "A tour in a clone"))


def test_the_tour(tmp_path: Path) -> None:
    follow(TOUR, tmp_path)


def test_the_example_with_etcdctl_and_curl(tmp_path: Path) -> None:
    if shutil.which("etcdctl") is None:
        pytest.skip("etcdctl is not installed")
    start = markdown.Block("sh", TOUR[0].text.partition("etcd-pyctl")[0], "")
    example = section(read("docs/reference/etcd-api.md"), "An example with etcdctl and curl")
    follow([start, *markdown.blocks(example), markdown.Block("sh", "kill %1 && wait %1\n", "")], tmp_path)


def follow(blocks: list[markdown.Block], tmp_path: Path) -> None:
    """Run the blocks in one shell, on free ports: the default ports are replaced in the text, and in the
    environment for commands that take no address."""
    for needed in ("curl", "bash"):
        if shutil.which(needed) is None:
            pytest.skip(f"{needed} is not installed")
    if not (Path(sys.prefix) / "bin/etcd-py").exists():
        pytest.skip("etcd-py is not installed")
    client, peer = (f"127.0.0.1:{port}" for port in servers.free_ports(2))
    variables = {f"ETCD_{name}_CLIENT_URLS": f"http://{client}" for name in ("LISTEN", "ADVERTISE")}
    variables |= {f"ETCD_{name}_PEER_URLS": f"http://{peer}" for name in ("LISTEN", "INITIAL_ADVERTISE")}
    variables |= {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": f"http://{client}", "TMPDIR": str(tmp_path)}
    (tmp_path / ".venv").symlink_to(sys.prefix)
    script, parts = as_script(blocks)
    shell = subprocess.Popen(
        ["bash", "-c", script.replace("127.0.0.1:2379", client)],
        cwd=tmp_path, env={**os.environ, **variables}, stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True,
    )  # fmt: skip
    try:
        printed, complaints = shell.communicate(timeout=SCENARIO_S)
    except subprocess.TimeoutExpired:
        log = "".join(path.read_text() for path in tmp_path.glob("tour/server.log"))
        raise AssertionError(f"the commands did not end; the server said:\n{log}") from None
    finally:
        if _is_alive(shell.pid):
            os.killpg(shell.pid, signal.SIGKILL)
            shell.communicate()
    outputs = printed.split(SEPARATOR)[1:]
    for (commands, expected), output in zip(parts, outputs, strict=False):
        assert_like(output, expected.replace("127.0.0.1:2379", client), f"{commands}{complaints}")
    assert (shell.returncode, len(outputs)) == (0, len(parts)), complaints
    assert not complaints


def _is_alive(group: int) -> bool:
    """Whether a process of the tour is still running."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True
