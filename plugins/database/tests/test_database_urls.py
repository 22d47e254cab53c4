"""A database that is given as one URL."""

from __future__ import annotations

import io
import json
import random
from typing import Any

import pytest
import sqlalchemy
from dotenv import dotenv_values
from hypothesis import given, settings
from hypothesis import strategies as st
from psycopg.conninfo import conninfo_to_dict

from etcd_agent import RenderError
from etcd_agent.model import omissions
from tests.plugin_support import plugin_module, rendered, resource_of, view_of

FILLED = st.text(st.characters(exclude_categories=["Cc", "Cs"]) | st.sampled_from("@:/?#%&=+ ,"), min_size=1)
WRITERS = {"postgresql": "libpq_uri", "mysql": "mysql_url", "mongodb": "mongodb_url"}


def read(value: str | dict[str, Any], key: str = "/databases/app") -> Any:
    text = value if isinstance(value, str) else json.dumps(value)
    return plugin_module("database.model").databases(view_of(resource_of("database"), {key: text}))[0]


@pytest.mark.parametrize(
    ("url", "fields"),
    [
        (
            "postgres://u:p%40+@a:1,[::1]/d?sslmode=require\n",
            {"host": "a,::1", "port": "1,5432", "user": "u", "password": "p@+", "database": "d",
             "options": {"sslmode": "require"}},
        ),
        ("postgresql+psycopg://u:p@ss@a", {"host": "a", "user": "u", "password": "p@ss", "database": "u"}),
        ("postgresql:///d?host=/run/pg&user=u", {"host": "/run/pg", "user": "u", "database": "d"}),
        ("postgresql://u@%2Frun%2Fpg/d", {"host": "/run/pg", "user": "u", "database": "d"}),
        ("mysql2://u@a/d?socket=/s", {"engine": "mysql", "host": "/s", "user": "u", "database": "d"}),
        ("mariadb://u:@a", {"engine": "mariadb", "host": "a", "user": "u", "password": ""}),
        ("rediss://:p@a/2",
         {"engine": "redis", "host": "a", "password": "p", "database": 2, "options": {"ssl": True}}),
        (
            "jdbc:postgresql://a/d?user=u&password=p&ssl=true&prepareThreshold=0",
            {"host": "a", "user": "u", "password": "p", "database": "d",
             "options": {"sslmode": "verify-full"}, "jdbc": {"prepareThreshold": 0}},
        ),
    ],
)  # fmt: skip
def test_a_url_means_the_same_as_its_fields(url: str, fields: dict[str, Any]) -> None:
    assert read(url) == read({"url": url}) == read(url, "/databases/app/url") == read(fields)


def test_fields_beside_the_url_replace_its_parts() -> None:
    found = read({"url": "postgres://u:old@a/d?x=1&y=2", "password": "new", "options": {"y": 3}})
    assert (found.password, found.options) == ("new", {"x": "1", "y": "3"})


@settings(derandomize=True, max_examples=150, deadline=None)
@given(st.sampled_from(list(WRITERS)), FILLED, FILLED, FILLED, FILLED)
def test_a_written_url_is_read_back(engine: str, user: str, password: str, name: str, option: str) -> None:
    fields = {"user": user, "password": password, "database": name, "options": {"a": option}}
    database = read({"engine": engine, "host": "::1", **fields})
    assert read(getattr(plugin_module("database.formats"), WRITERS[engine])(database)) == database


@pytest.mark.parametrize(
    "url",
    [
        "mongodb://u:p%40%2B@a:1,b:27017/d?authSource=admin&readPreferenceTags=dc:e,rack:1&readPreference=nearest",
        "mongodb://a/d?readPreference=secondary&readPreferenceTags=dc:ny&readPreferenceTags=",
        "mongodb://u:p@a:1/?replicaSet=r",
        "mongodb://%2Frun%2Fmongo.sock/d",
    ],
)
def test_pymongo_reads_the_same_from_both_urls(url: str) -> None:
    parse = pytest.importorskip("pymongo.uri_parser").parse_uri
    assert parse(plugin_module("database.formats").mongodb_url(read(url))) == parse(url)


def test_mongodb_with_dns_records() -> None:
    url = "mongodb+srv://u:p@cluster.example/d?w=majority"
    assert plugin_module("database.formats").mongodb_url(read(url)) == url
    with pytest.raises(RenderError, match="one host name and no port"):
        read("mongodb+srv://cluster.example:1/d")


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("postgres://u:12/hidden@a/d", "write / ? # %"),
        ("postgres://u:hidden#1@a/d", "write / ? # %"),
        ("postgres://u:hidden?a=1@a/d", "write / ? # %"),
        ("postgres://u:12?hidden=1@a/d", "write / ? # %"),
        ("postgres://u:hidden%zz@a/d", "two hexadecimal digits"),
        ("postgres://u:hidden%ff@a/d", "expected UTF-8"),
        ("postgres://u:hidden%0A@a/d", "without control characters"),
        ("postgres://u:p@hidden a/d", "valid host names and ports"),
        ("postgres://u:p@a:99999/d", "valid host names and ports"),
        ("postgres://u:p@a/d?sslmode=require&sslmode=disable", "only once"),
        ("hidden://u:p@a/d", "whose scheme is one of"),
    ],
)
def test_a_wrong_url_is_refused_without_quoting_it(url: str, message: str) -> None:
    with pytest.raises(RenderError) as refused:
        read(url)
    assert message in str(refused.value) and "hidden" not in str(refused.value)


def test_any_text_is_read_or_refused() -> None:
    draw = random.Random(1)
    pieces = [*"@:/?#%&=+,[] a1", "%2F", "::1", "host=", "port=", "db=", "é", "\n"]
    results = set()
    for _ in range(2000):
        rest = "".join(draw.choices(pieces, k=draw.randint(0, 8)))
        try:
            results.add(read(draw.choice(("postgres://", "redis://", "jdbc:mysql://u@")) + rest).engine)
        except RenderError:
            results.add("refused")
    assert results == {"postgresql", "redis", "mysql", "refused"}


@pytest.mark.parametrize("host", ["a", "::1", "/run/pg", "a,::1"])
@pytest.mark.parametrize("engine", ["postgresql", "mysql"])
def test_a_url_of_sqlalchemy_keeps_its_meaning(engine: str, host: str) -> None:
    host = host.partition(",")[0] if engine == "mysql" else host
    fields = {"engine": engine, "host": host, "user": "u +", "password": "p +", "database": "d +"}
    database = read({**fields, "options": {"options": "-c a=b+c"}})
    url = sqlalchemy.make_url(plugin_module("database.formats").sqlalchemy_url(database))
    assert read(url.render_as_string(hide_password=False)) == database


def test_libpq_keeps_a_plus_sign() -> None:
    assert read("postgres://u@a/d?options=a+b").options == {"options": "a+b"}


@pytest.mark.parametrize(
    ("url", "query"),
    [
        ("postgresql+asyncpg://u@a/d?ssl=verify-full", "?sslmode=verify-full"),
        ("jdbc:postgresql://a,b/d?user=u&targetServerType=primary", "?target_session_attrs=read-write"),
        ("jdbc:postgresql://a/d?user=u&currentSchema=t1", "?options=-c%20search_path%3Dt1"),
    ],
)
def test_the_spelling_of_one_driver_reaches_libpq(url: str, query: str) -> None:
    assert plugin_module("database.formats").libpq_uri(read(url)).endswith(query)


@pytest.mark.parametrize(
    ("option", "is_warned_of"),
    [
        ("targetServerType=primary", False),
        ("targetServerType=secondary", True),
        ("targetServerType=preferSecondary", True),
        ("target_session_attrs=standby", False),
    ],
)
def test_a_role_of_jdbc_that_libpq_13_refuses_gives_a_warning(option: str, is_warned_of: bool) -> None:
    formats, database = plugin_module("database.formats"), read(f"jdbc:postgresql://a,b/d?user=u&{option}")
    with omissions.collected() as warnings:
        assert "targetServerType=" in formats.jdbc_url(database) and not warnings
        formats.libpq_uri(database)
    assert any("version 14" in each for each in warnings) == is_warned_of


def test_pdo_gets_an_ipv6_address_of_mysql_in_brackets() -> None:
    assert "mysql:host=[::1];" in plugin_module("database.formats").php_array(read("mysql://u@[::1]/d"))


def written(form: str, url: str, **beside: Any) -> str:
    keys = {"/databases/app": json.dumps({"url": url, **beside})}
    return rendered("database", resource_of("database"), keys, f"{form}.j2").strip()


def database_url(url: str, **beside: Any) -> Any:
    return dotenv_values(stream=io.StringIO(written("env", url, **beside)))["DATABASE_URL"]


@pytest.mark.parametrize(
    "url",
    [
        "mysql2://u:old@a:1/d?pool=5",
        "mysql2://u:old@localhost/d?socket=%2Fs",
        "mariadb://u:old@a:1/d",
        "mysql://u:old@%2Fs/d",
        "mysql://u:old@localhost/d?unix_socket=%2Fs",
        "mariadb+mariadbconnector://u:old@a:1/d?ssl=true",
        "postgis://u:old@a:1/d",
        "postgresql://u:old@a:1/d?application_name=a%2Bb+c%20d&options=-c+search_path%3Dfoo",
        "mysql2://u:old@a:1/d?time_zone=+00%3A00",
        "postgresql://u:old@%2Fcloudsql%2Fp%3Ar%3AInst:5432/d",
        "postgresql://u:old@/d?host=%2Fcloudsql%2Fp%3Ar%3Ai",
        "postgresql://u:old@localhost:1/d?host=%2Fs&schema=public",
        "postgresql+pg8000://u:old@/d?unix_sock=%2Fs",
        "rediss+sentinel://:old@a:1/0",
    ],
)
def test_the_url_of_an_application_comes_back_with_a_new_password(url: str) -> None:
    assert database_url(url) == url
    assert database_url(url, password="new") == url.replace("old", "new")


def test_an_engine_beside_the_url_gives_the_plain_scheme() -> None:
    assert database_url("mysql+pymysql://u@a:1/d", engine="mysql") == "mysql://u@a:1/d"
    assert database_url("postgres://u@a:1/d") == "postgresql://u@a:1/d"


def as_sqlalchemy_connects(text: str) -> tuple[str, dict[str, str]]:
    url = sqlalchemy.make_url(text)
    arguments = {"port": 5432, **url.get_dialect()().create_connect_args(url)[1]}
    return url.drivername, {name: str(value) for name, value in arguments.items()}


@pytest.mark.parametrize(
    "url",
    [
        "mysql+pymysql://u:p@a:1/d?charset=utf8mb4&ssl_ca=/ca",
        "mysql+mysqldb://u:p@/d?unix_socket=/s",
        "mariadb+pymysql://u:p@a:1/d",
        "postgresql+asyncpg://u:p@a/d?ssl=require",
        "postgresql+asyncpg:///d",
        "postgresql+psycopg2://u@:1/d",
        "postgresql+psycopg2://u@/d?host=/s",
        "postgresql+psycopg2://u@/d?host=/cloudsql/p:r:i",
        "postgresql+psycopg2://u@/d?host=a:1&host=b:2",
    ],
)
def test_sqlalchemy_connects_as_with_the_given_url(url: str) -> None:
    assert as_sqlalchemy_connects(written("sqlalchemy.url", url)) == as_sqlalchemy_connects(url)
    without_driver = url.replace("+psycopg2", "").replace("+mysqldb://u:p@", "://u:p@localhost")
    for given_url in (url, without_driver):
        assert as_sqlalchemy_connects(database_url(given_url)) == as_sqlalchemy_connects(given_url)


@pytest.mark.parametrize(
    "rest",
    ["/d", "u@/d", "u@:1/d", "/d?port=1", "a/d", "u@:1,a:2/d", "/d?host=a,/s&port=1,2", "/d?hostaddr=::1"],
)
def test_libpq_connects_as_with_the_given_url(rest: str) -> None:
    url, default = f"postgresql://{rest}", {"port": "5432"}
    for text in (written("libpq.uri", url), written("go.dsn", url), database_url(url)):
        assert default | conninfo_to_dict(text) == default | conninfo_to_dict(url)


def test_the_other_formats_keep_the_default_socket_and_the_dialect() -> None:
    url = "postgis://u:p@/d"
    for form in ("env", "libpq.env", "django.py", "php", "rails.yml", "json"):
        assert "localhost" not in written(form, url)
    assert written("pgpass", url) == "localhost:5432:d:u:p"  # libpq's name for its default socket
    assert "'django.contrib.gis.db.backends.postgis'" in written("django.py", url)
    assert 'adapter: "postgis"' in written("rails.yml", url)
