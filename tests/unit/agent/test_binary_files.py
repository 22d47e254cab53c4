"""Files that are not text, from a key to the disk, and in plans, errors and rollbacks."""

from __future__ import annotations

import base64
import hashlib
import random
import re

import pytest

from etcd_agent.apply.files.plan import diff
from etcd_agent.errors import AgentError, RenderError
from etcd_agent.model.results import APPLIED, UNCHANGED, Entry, Snapshot
from tests.unit.agent.support import Host, load_config

KEYSTORE = b"\x30\x82\x09\xff\x00\xfe\r\n\x80 {{ \xc3\xa9 \xed\xb2\x80\n"
DECODED = 'base64Decode(getv("/app/base64"))'


def host_of(folder, expression, extra=""):
    resource = f'[resource]\nkeys = ["/app"]\n[[template]]\nsrc = "a"\ndest = "{folder}/a.p12"\n{extra}'
    return Host(folder, load_config(folder, {"app": resource}, {"a": f"{{{{ {expression} -}}}}\n"}))


def keys(content, revision=10):
    values = {"/app/raw": content, "/app/base64": base64.encodebytes(content)}
    return Snapshot(7, revision, {key: Entry(value, revision) for key, value in values.items()})


@pytest.mark.parametrize(
    "expression",
    [
        DECODED,
        'getBytes("/app/raw")',
        'getBytes("/app/raw") | base64URLEncode | base64URLDecode',
        f"slice({DECODED}, 0, len({DECODED}))",
        f'printf("%s", {DECODED})',
    ],
)
def test_any_bytes_reach_the_file(tmp_path, expression):
    host, chance = host_of(tmp_path, expression), random.Random(1)
    for content in (KEYSTORE, bytes(range(256)), *(chance.randbytes(size) for size in range(60))):
        (file,) = host.applier.render(host.resource, keys(content))
        assert file.content == content


def test_a_hash_is_that_of_the_bytes(tmp_path):
    host = host_of(tmp_path, f"sha256sum({DECODED})")
    (file,) = host.applier.render(host.resource, keys(KEYSTORE))
    assert file.content.decode() == hashlib.sha256(KEYSTORE).hexdigest()


@pytest.mark.parametrize(
    ("expression", "reason"),
    [
        ('getv("/app/raw")', "getBytes reads a binary value"),
        ('getBytes("/app/none")', "does not exist"),
        ('getBytes("/other")', "not watched"),
        (r"""json('{"a": "\\udcff"}').a""", "cannot be written as UTF-8"),
        (f"toJson([{DECODED}])", "use base64Encode"),
        (f"toYaml([{DECODED}])", "use base64Encode"),
    ],
)
def test_bytes_are_refused_where_text_is_expected(tmp_path, expression, reason):
    host = host_of(tmp_path, expression)
    with pytest.raises(RenderError, match=reason):
        host.applier.render(host.resource, keys(KEYSTORE))


def test_apply_plan_and_rollback(tmp_path):
    host, path = host_of(tmp_path, DECODED), tmp_path / "a.p12"
    applier, resource = host.applier, host.resource
    assert [applier.run(resource, keys(KEYSTORE)).kind for _ in range(2)] == [APPLIED, UNCHANGED]
    for content in (b"\xfe\xedsecret", b"a\0secret", b"text\n"):
        sizes = f"{len(KEYSTORE)} -> {len(content)}"
        shown = diff(applier.plan(resource, keys(content, 11)))
        assert shown == f"# {path}: replace (binary, {sizes} bytes, content not shown)\n"
    applier.run(resource, keys(b"\xfe\xed", 11))
    assert path.read_bytes() == b"\xfe\xed"
    assert [each.states[str(path)].content for each in applier.history(resource)[1:]] == [KEYSTORE]
    applier.roll_back(resource, None)
    assert path.read_bytes() == KEYSTORE


def test_old_text_in_latin_1_still_has_a_diff(tmp_path):
    (tmp_path / "a.p12").write_bytes(b"# caf\xe9\nport 1\n")
    host = host_of(tmp_path, DECODED)
    assert "-port 1\n+port 2\n" in diff(host.applier.plan(host.resource, keys(b"# caf\xe9\nport 2\n")))


@pytest.mark.parametrize(
    ("expression", "check"), [(f"fail({DECODED})", ""), (DECODED, '[check]\ncmd = "cat {{src}}; exit 1"')]
)
def test_an_error_does_not_quote_sensitive_bytes(tmp_path, expression, check):
    host = host_of(tmp_path, expression, f"sensitive = true\n{check}")
    only_base64 = Snapshot(7, 10, {"/app/base64": Entry(base64.b64encode(b"\xffhunter\x80zwei\xfe9"), 10)})
    with pytest.raises(AgentError) as caught:
        host.applier.run(host.resource, only_base64)
    assert "***" in str(caught.value) and not re.search("hunter|zwei", str(caught.value))
