"""The files of the console and their headers."""

import gzip
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from etcd_server.transport.http.console import files


def test_files_are_sent_compressed_if_the_client_accepts_it(tmp_path: Path) -> None:
    (tmp_path / "index-a1_B.js.gz").write_bytes(packed := gzip.compress(b"script"))
    plain, compressed = (
        files.answer("index-a1_B.js", each, (), tmp_path) for each in ("gzip;q=0", "br, gzip")
    )
    assert (plain.body, compressed.body) == (b"script", packed)
    assert set(compressed.headers) - set(plain.headers) == {("Content-Encoding", "gzip")}
    assert ("Content-Type", "text/javascript; charset=utf-8") in plain.headers


def test_a_console_that_was_not_built_says_so(tmp_path: Path) -> None:
    answer = files.answer(files.INDEX, "", (), tmp_path)
    assert (answer.status, answer.body) == (404, f"{files.NOT_BUILT}\n".encode())


@given(
    st.text() | st.sampled_from(["../static/index.html", "/index.html", "index.html\n", "a" * 300 + ".js"])
)
def test_no_other_path_is_read(name: str) -> None:
    assert files.answer(name, "", ()).status == 404


def test_the_policy_permits_only_the_members() -> None:
    policy = files.policy(["https://m1:2379", "http://[::1]:2379"])
    assert policy.endswith("connect-src 'self' http://*:2379 https://m1:2379 ws://*:2379 wss://m1:2379")
    assert "unsafe" not in policy and policy.startswith("default-src 'none'; script-src 'self';")
