"""A URL means the same in each format, and a wrong key takes nothing out of a working file."""

from __future__ import annotations

import ast
import json
from dataclasses import replace

import pytest
from psycopg.conninfo import conninfo_to_dict

from etcd_agent import RenderError
from etcd_agent.model.settings import Template
from tests.plugin_support import plugin_module, rendered, resource_of, view_of


def written(form, url, **beside):
    keys = {"/databases/app": json.dumps({"url": url, **beside})}
    return rendered("database", resource_of("database"), keys, f"{form}.j2").strip()


def django(url, **beside):
    return ast.literal_eval(written("django.py", url, **beside).partition("=")[2].strip())["default"]


@pytest.mark.parametrize(
    "rest", ["u@a/d", "u@a", "/d?service=s", "/?service=s", "u@a?service=s", "/d?port=5432", "/d?host=/s"]
)
def test_libpq_gets_exactly_what_the_url_states(rest):
    url = f"postgresql://{rest}"
    of_pdo = written("php", url).partition("pgsql:")[2].partition("',\n")[0]
    stated = conninfo_to_dict(url)
    for form in ("libpq.uri", "go.dsn"):
        assert conninfo_to_dict(written(form, url)) == stated
    stated.pop("user", None)
    assert conninfo_to_dict(of_pdo.replace("\\", "").replace(";", " ")) == stated


@pytest.mark.parametrize(
    ("engine", "port", "forms"),
    [("postgres", 5432, ("libpq.env", "libpq.uri")), ("mysql", 3306, ("my.cnf", "mysql.url"))],
)
def test_a_port_is_written_only_if_it_is_given(engine, port, forms):
    url = f"{engine}://u@a/d"
    for form in (*forms, "django.py", "php", "rails.yml", "sqlalchemy.url"):
        assert str(port) not in written(form, url)
        assert str(port) in written(form, url, port=port)
    assert "://u@a/d" in written("env", url) and f"DATABASE_PORT={port}" in written("env", url)


def test_a_service_supplies_the_rest_or_is_refused():
    url = "postgresql:///?service=s"
    assert [django(url)[name] for name in ("NAME", "USER", "HOST", "PORT")] == [""] * 4
    assert written("libpq.env", url) == "PGSERVICE=s"
    assert "'username' => null" in written("php", url)
    assert "5432" not in written("env", url) + written("json", url)
    for form in ("pgbouncer.ini", "pgpass", "jdbc.properties", "dotnet.json"):
        with pytest.raises(RenderError, match="'service'"):
            written(form, url, user="u", password="p")


def test_django_loses_no_database_that_still_has_keys(tmp_path):
    dest = tmp_path / "databases.py"

    def render(name, **databases):
        template = Template("database:django.py.j2", str(dest))
        resource = replace(resource_of("database", {"name": name}), templates=(template,))
        keys = {f"/databases/{alias}": value for alias, value in databases.items()}
        functions = {}
        plugin_module("database").agent_register_functions(functions.__setitem__, resource)
        return functions["django_databases"](view_of(resource, keys))

    good, for_pool = '{"user": "u"}', '{"host": "a"}'
    with pytest.raises(RenderError, match=r"/databases/a: .*'user' is missing"):
        render("", a="postgres://a")
    dest.write_text(render("a", a=good, b=good, c=for_pool))
    for wrong in (for_pool, "redis://a"):
        with pytest.raises(RenderError, match="/databases/a: "):
            render("a", a=wrong, b=good)
        with pytest.raises(RenderError, match="/databases/b: "):
            render("a", a=good, b=wrong)
    for name in ("", "mistyped"):
        with pytest.raises(RenderError, match='needs a database "default"'):
            render(name, a=good, b=good)
    assert "'b'" not in render("a", a=good, c=for_pool)


@pytest.mark.parametrize(
    ("option", "path"),
    [("currentSchema=t", "t"), ("schema=Ten", '"Ten"'), ("schema_search_path=a,%20b", "a,\\ b")],
)
def test_the_schema_becomes_the_search_path(option, path):
    url = f"postgres://u@a/d?{option}"
    assert django(url)["OPTIONS"] == {"options": f"-c search_path={path}"}
    assert django(url, django={"options": "-c a=b"})["OPTIONS"] == {
        "options": f"-c search_path={path} -c a=b"
    }
    for form in ("php", "sqlalchemy.url", "go.dsn", "jdbc.properties", "dotnet.json", "rails.yml"):
        assert "search_path" in written(form, url)
    for form in ("env", "libpq.uri"):
        assert f"?{option.partition('=')[0]}=" in written(form, url)


def test_the_options_of_frameworks_keep_their_meaning():
    entry = django("postgres://u@a/d?conn_max_age=None&atomic_requests=True&charset=utf8")
    assert (entry["CONN_MAX_AGE"], entry["ATOMIC_REQUESTS"]) == (None, True)
    assert entry["OPTIONS"] == {"client_encoding": "utf8"}
    assert "  pool: 5" in written("rails.yml", "mysql2://u@a/d?pool=5&encoding=utf8mb4")
    assert 'default-character-set="utf8mb4"' in written("my.cnf", "mysql2://u@a/d?encoding=utf8mb4")
    assert "?ssl=%7B%22rejectU" in written("env", 'mysql://u@a/d?ssl={"rejectUnauthorized":true}')


@pytest.mark.parametrize("name", ["serverVersion", "pool", "connection_limit"])
@pytest.mark.parametrize("form", ["django.py", "php", "sqlalchemy.url", "go.dsn"])
def test_the_option_of_another_framework_is_refused_where_logins_would_fail(form, name):
    url = f"postgres://u@a/d?{name}=5"
    with pytest.raises(RenderError, match=f"'{name}' is for "):
        written(form, url)
    assert name not in written(form, url, **{form.partition(".")[0]: {name: ""}})


@pytest.mark.parametrize("form", ["php", "my.cnf"])
def test_an_ignored_option_is_a_warning(form, monkeypatch):
    warnings = []
    monkeypatch.setattr(plugin_module("database.frameworks"), "warn", warnings.append)
    written(form, "mysql://u@a/d?sql_mode=TRADITIONAL")
    assert "'sql_mode'" in warnings.pop()
