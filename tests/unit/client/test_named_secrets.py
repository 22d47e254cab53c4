"""Keys and fields that are named like a secret are masked without a declaration."""

import time

import pytest

from etcd_client._tools.secrets import Secrets

masked = Secrets().with_undeclared().masked


@pytest.mark.parametrize(
    "key", ["/a/password", "DB_PASSWORD", "/a/apiToken", "/a/client-secret", "/a/SECRET_KEY", "/a/secrets/db"]
)
def test_a_key_is_masked(key):
    assert masked(key.encode(), b"hunter2") == b"***"
    assert [masked(key.encode(), each) for each in (b"", b"true", b"${A}")] == [b"", b"true", b"${A}"]


@pytest.mark.parametrize(
    "key", ["/a/token_ttl", "/a/password_file", "/a/max_tokens", "/secret/port", "/_secrets/a/password"]
)
def test_another_key_is_shown(key):
    assert masked(key.encode(), b"60") == b"60"


@pytest.mark.parametrize(
    "form",
    [
        '{"host": "db1", "password": "%s", "port": 1}',
        '{"a": {"Token":%s}, "b": 1}',
        '{\n  "secret":\n    "%s"\n}',
        '{"inner": "{\\"password\\": \\"%s\\"}"}',
        '[{"name": "DB_PASSWORD", "value": "%s"}]',
        "- name: DB_PASSWORD\n  value: %s\n- name: A\n",
        "user: app\npassword: %s\nport: 1\n",
        "export API_TOKEN=%s\r\nA=1",
        "[db]\npassword = '%s' # old\n",
        'secret = """%s"""\n',
        "host=db password=%s user=app",
        "run --token=%s --verbose",
        "<db><password>%s</password></db>",
        "port 1\nrequirepass %s\n",
        "  auth_pass %s;\n",
        "'password' => '%s',",
    ],
)
def test_a_field_is_masked(form):
    assert masked(b"/k", (form % "hunter2").encode()) == (form % "***").encode()


@pytest.mark.parametrize(
    "value",
    [
        "password: two hunter words\n",
        "a:\n  token: |\n    hunter\n\n    hunter\n  b: 1\n",
        '{"password": "a\\"hunter"}',
        '{"secret": {"a": ["}", "hunter"]}}',
        'password = "never closed hunter',
    ],
)
def test_all_of_a_value_is_masked(value):
    assert b"hunter" not in masked(b"/k", value.encode())


@pytest.mark.parametrize(
    "value",
    [
        "server_tokens off;\nproxy_pass http://token:8080;\nssl_password_file /etc/a;\n",
        '{"token_ttl": 60, "use_token": true, "password": ""}',
        "password: ${DB_PASSWORD}\ntoken:\n  ttl: 60\n",
        "# the password is in the vault\nPassword reset is off\n",
    ],
)
def test_other_text_is_shown(value):
    assert masked(b"/k", value.encode()) == value.encode()


@pytest.mark.parametrize(
    "piece", [b"token ", b"token=", b'token":[', b"token>", b"\ntoken '", b"token" + b" " * 999]
)
def test_a_large_value_takes_little_time(piece):
    started = time.process_time()
    masked(b"/k", piece * (300_000 // len(piece)))
    assert time.process_time() - started < 3
