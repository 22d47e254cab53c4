"""The login in a file that the agent has not written."""

import json
from urllib.parse import unquote, urlsplit

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent.model.settings import Template
from tests.plugin_support import plugin_module, rendered, resource_of, snapshot_of

TEMPLATES = plugin_module("database").shared_file.FORMATS


def read(src, content):
    resource = resource_of("database", templates=(Template(src, "/a"),))
    reader = plugin_module("database").existing_login
    keys = reader.as_keys(resource, {"/a": content}, snapshot_of({}), name="", env_prefix="DATABASE_")
    return [json.loads(entry.value) for entry in keys.entries.values()]


@pytest.mark.parametrize("src", TEMPLATES)
@settings(max_examples=20, deadline=None, derandomize=True)
@given(st.text("ab1 #=:'\"\\!", min_size=1).map("a{}a".format))
def test_a_written_login_is_read_back(src, password):
    keys = {"/databases/main": json.dumps({"host": "db", "user": "ann", "password": password})}
    resource = resource_of("database", {"env_reader": "shell"})
    (fields,) = read(src, rendered("database", resource, keys, src.partition(":")[2]).encode())
    assert fields.get("password", unquote(urlsplit(fields.get("url", "")).password or "")) == password


def test_a_url_with_a_login_stands_alone():
    content = b"DATABASE_NAME=label\nDATABASE_URL=postgres://ann:pw@db/shop\n"
    assert read("database:env.j2", content) == [{"url": "postgres://ann:pw@db/shop"}]


@pytest.mark.parametrize("src", TEMPLATES)
@settings(max_examples=100, deadline=None, derandomize=True)
@given(
    st.lists(st.sampled_from([b"url", b"DATABASE_URL", b"PGHOST", *(bytes([c]) for c in b"='\"\\\n \xff#")]))
)
def test_any_file_gives_texts_or_nothing(src, parts):
    assert all(isinstance(value, str) for fields in read(src, b"".join(parts)) for value in fields.values())
