"""Each standard option reaches each format translated, or is refused by name.

tests/integration/plugins/test_database_logins.py shows that the real drivers obey the translations.
"""

from __future__ import annotations

import ast
import json
from typing import Any

import pytest
import yaml

from etcd_agent import RenderError
from etcd_agent.model import omissions
from tests.plugin_support import plugin_module, rendered, resource_of

SHARED = ("django.py", "dotnet.json", "go.dsn", "jdbc.properties", "php", "rails.yml", "spring.yaml", "env")
FORMS = {
    "mysql": (*SHARED, "sqlalchemy.url", "my.cnf", "mysql.url"),
    "mariadb": ("jdbc.properties", "spring.properties"),
    "postgresql": (*SHARED, "sqlalchemy.url", "libpq.env", "libpq.uri"),
}
EACH_FORM = [(engine, form) for engine, forms in FORMS.items() for form in forms]
VALUES = {
    "ssl": "true", "ssl-mode": "REQUIRED", "ssl-verify-server-cert": "true", "sslmode": "require",
    "compress": "true", "local-infile": "true", "connect-timeout": "7", "default-character-set": "latin1",
}  # fmt: skip


@pytest.fixture
def warnings(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The warnings and the refusals."""
    lines: list[str] = []
    for module in ("formats", "model", "option_file", "options"):
        monkeypatch.setattr(plugin_module(f"database.{module}"), "warn", lines.append)
    monkeypatch.setattr(omissions, "warn", lines.append)
    return lines


def text_of(form: str, engine: str, options: dict[str, Any], driver: str = "", **more: Any) -> str:
    keys = {"/databases/app": json.dumps({"engine": engine, "user": "u", "options": options, **more})}
    return rendered("database", resource_of("database", {"driver": driver}), keys, f"{form}.j2")


def django_entry(engine: str, options: dict[str, Any], **more: Any) -> Any:
    return ast.literal_eval(text_of("django.py", engine, options, **more).partition("=")[2].strip())["app"]


@pytest.mark.parametrize(("engine", "form"), EACH_FORM)
def test_a_standard_option_has_an_effect_or_is_named(engine: str, form: str, warnings: list[str]) -> None:
    names = plugin_module("database.option_names")
    without = text_of(form, engine, {})
    for name in names.POSTGRESQL_OPTIONS if engine == "postgresql" else names.MYSQL_OPTIONS:
        try:
            text = text_of(form, engine, {name: VALUES.get(name, "x")})
        except RenderError as error:
            assert repr(name) in str(error) or (name.startswith("ssl") and "'ssl-" in str(error))
        else:
            assert text != without or (form == "php" and repr(name) in warnings.pop()), name
            # Only option files and URLs know names with hyphens.
            assert "-" not in name or name not in text or form in ("my.cnf", "mysql.url", "env")


@pytest.mark.parametrize(("engine", "form"), EACH_FORM)
def test_a_mistyped_tls_mode_is_refused(engine: str, form: str) -> None:
    with pytest.raises(RenderError, match=r"'ssl-?mode' must be one of"):
        text_of(form, engine, {"sslmode": "requird"})


@pytest.mark.parametrize("name", ["useSSL", "sslaccept", "requireSSL", "tls", "verifyServerCertificate"])
@pytest.mark.parametrize("form", ["php", "rails.yml", "django.py", "sqlalchemy.url", "go.dsn"])
@pytest.mark.parametrize("engine", ["mysql", "postgresql"])
def test_the_tls_options_of_another_driver_are_refused(engine: str, form: str, name: str) -> None:
    with pytest.raises(RenderError, match=f"the option '{name}' cannot be translated"):
        text_of(form, engine, {name: "true"})


def test_the_spellings_of_mysql_mean_the_same() -> None:
    required = text_of("php", "mysql", {"ssl-mode": "REQUIRED"})
    for options in ({"ssl_mode": "required"}, {"sslmode": "require"}, {"ssl": 1}, {"sslMode": "trust"}):
        assert text_of("php", "mariadb", options) == required
    assert text_of("php", "mysql", {}, php={"ssl-mode": "REQUIRED"}) == required
    with pytest.raises(RenderError, match="both on and off"):
        text_of("php", "mysql", {"ssl": False, "ssl-mode": "REQUIRED"})
    with pytest.raises(RenderError, match="'ssl-ca' is there twice"):
        text_of("php", "mysql", {"ssl-ca": "/a", "ssl_ca": "/b"})


def test_the_options_of_a_driver_pass_through() -> None:
    options = {"charset": "utf8mb4", "isolation_level": "read committed", "read_timeout": 3}
    entry = django_entry("mysql", options, django={"CONN_MAX_AGE": 60, "ssl.ca": "1"})
    assert (entry["OPTIONS"], entry["CONN_MAX_AGE"]) == ({**options, "ssl": {"ca": "1"}}, 60)
    options = {"pool": True, "application_name": "7"}
    assert django_entry("postgresql", options)["OPTIONS"] == options
    own = {"ssl_ca": "/a", "ssl_verify_identity": "true"}
    assert text_of("sqlalchemy.url", "mysql", own).endswith("/app?ssl_ca=%2Fa&ssl_verify_identity=true\n")
    assert text_of("sqlalchemy.url", "postgres", {"ssl": "require"}, "postgresql+asyncpg").endswith(
        "?ssl=require\n"
    )
    php = text_of("php", "mysql", {"charset": "utf8mb4"}, php={"ATTR_PERSISTENT": True})
    assert ";charset=utf8mb4'" in php and "PDO::ATTR_PERSISTENT => true," in php
    jdbc = {"ssl-ca": "", "trustCertificateKeyStoreUrl": "a"}
    spring = yaml.safe_load(
        text_of("spring.yaml", "mysql", {"ssl-mode": "VERIFY_CA", "ssl-ca": "/a"}, jdbc=jdbc)
    )
    assert spring["spring.datasource.url"].endswith("/app?sslMode=VERIFY_CA&trustCertificateKeyStoreUrl=a")


def test_an_own_init_command_does_not_replace_the_check_for_tls() -> None:
    check, required = plugin_module("database.options").TLS_CHECK, {"ssl-mode": "REQUIRED"}
    for command, rest in (("SET a=1", ", a=1"), ("SET ROLE a", "; SET ROLE a")):
        for entry in (
            django_entry("mysql", {**required, "init_command": command}),
            django_entry("mysql", required, django={"init_command": command}),
        ):
            assert entry["OPTIONS"]["init_command"] == check + rest
    with pytest.raises(RenderError, match="needs the option 'init-command' to check"):
        text_of("rails.yml", "mysql", required, rails={"init_command": "SET ROLE a"})
    own = {"ssl-mode": "", "ssl_mode": "REQUIRED"}
    assert django_entry("mysql", required, django=own)["OPTIONS"] == {"ssl_mode": "REQUIRED"}


def test_jdbc_and_npgsql_verify_where_libpq_does() -> None:
    def url(**options: str) -> Any:
        return yaml.safe_load(text_of("spring.yaml", "postgres", options))["spring.datasource.url"]

    assert url(sslmode="require", sslrootcert="a").endswith("?sslmode=verify-ca&sslrootcert=a")
    assert url(sslrootcert="system").endswith("DefaultJavaSSLFactory&sslmode=verify-full")
    assert url(gssencmode="require", target_session_attrs="read-write").endswith(
        "?gssEncMode=require&targetServerType=primary"
    )
    assert "SSL Mode=VerifyCa" in text_of(
        "dotnet.json", "postgres", {"sslmode": "require", "sslrootcert": "a"}
    )


def test_the_single_variables_name_tls() -> None:
    text = text_of("env", "mysql", {"ssl-ca": "/a"})
    assert "DATABASE_SSL_MODE=VERIFY_CA\nDATABASE_SSL_CA=/a\n" in text


def test_redis_and_mongodb_never_drop_tls() -> None:
    assert text_of("redis.url", "redis", {"tls": True}).startswith("rediss://")
    assert text_of("mongodb.url", "mongodb", {"tlsCAFile": "a"}).endswith("?tlsCAFile=a&tls=true\n")
    for form, engine, options, more in (
        ("redis.url", "redis", {"ssl": True}, {"host": "/run/redis"}),
        ("redis.url", "redis", {"ssl_ca_certs": "/a"}, {}),
        ("redis.url", "redis", {"sslmode": "require"}, {}),
        ("spring.yaml", "redis", {"ssl_ca_certs": "/a", "ssl": True}, {}),
        ("mongodb.url", "mongodb", {"sslmode": "require"}, {}),
        ("spring.yaml", "mongodb", {"tlsCAFile": "/a"}, {}),
        ("dotnet.json", "mongodb", {"tlsCAFile": "/a"}, {}),
    ):
        with pytest.raises(RenderError, match=f"option '{next(iter(options))}'"):
            text_of(form, engine, options, **more)


def test_spring_has_the_properties_of_each_engine_and_no_placeholder_of_a_password() -> None:
    def read(engine: str, options: dict[str, Any]) -> Any:
        return yaml.safe_load(text_of("spring.yaml", engine, options, password="${a}"))

    password = "$${etcd-py.nothing:}{a}"
    assert read("mariadb", {}) == {
        "spring.datasource.url": "jdbc:mariadb://localhost:3306/app",
        "spring.datasource.username": "u",
        "spring.datasource.password": password,
    }
    redis = {"host": "localhost", "port": "6379", "database": "0", "username": "u", "password": password}
    assert read("redis", {"ssl": True}) == {
        f"spring.data.redis.{name}": value for name, value in {**redis, "ssl.enabled": "true"}.items()
    }
    assert read("mongodb", {})["spring.data.mongodb.uri"] == "mongodb://u:%24%7Ba%7D@localhost:27017/app"
    properties = text_of("spring.properties", "postgres", {}, password="${a}")
    assert properties.endswith("spring.datasource.password=$${etcd-py.nothing\\:}{a}\n")


def pool_of(keys: dict[str, Any], **settings: Any) -> str:
    values = {key: value if isinstance(value, str) else json.dumps(value) for key, value in keys.items()}
    return rendered("database", resource_of("database", settings), values, "pgbouncer.ini.j2")


VERIFIED = {
    "/databases/a": {"options": {"sslmode": "verify-full", "sslrootcert": "/ca", "connect_timeout": 3}}
}
MAIN = {"/pgbouncer/pool_mode": "session"}


def test_pgbouncer_gets_the_tls_of_its_databases() -> None:
    assert "server_tls_ca_file = /ca\nserver_tls_sslmode = verify-full\n" in pool_of(VERIFIED | MAIN)
    mixed = {**VERIFIED, **MAIN, "/databases/b": {}}
    assert "ca_file" not in pool_of({**mixed, "/pgbouncer/server_tls_sslmode": "verify-full"})
    assert "ca_file" not in pool_of(mixed, extra={"/pgbouncer": "server_tls_sslmode = verify-full"})
    left_out = {"options": {"sslmode": "require"}, "pgbouncer": {"sslmode": ""}}
    assert "sslmode" not in pool_of({"/databases/a": left_out})
    for keys, message in (
        (mixed, "'sslmode' or its files differ"),
        ({**VERIFIED, "/pgbouncer/server_tls_sslmode": "require"}, "'sslmode' needs a stricter"),
        ({"/databases/a": {"options": {"channel_binding": "require"}}}, "'channel_binding' cannot be"),
        ({"/databases/a": {"host": "a,b", "options": {"target_session_attrs": "primary"}}}, "in turn"),
    ):
        with pytest.raises(RenderError, match=message):
            pool_of(keys)


def test_an_included_file_is_refused_if_its_tls_cannot_be_verified(warnings: list[str]) -> None:
    assert "needs at least: server_tls_sslmode = verify-full" in pool_of(VERIFIED, pgbouncer="host=/run")
    assert warnings == []
    pool_of(VERIFIED)
    assert len(warnings) == 1 and "'sslmode' has no effect unless" in warnings[0]
    assert isinstance(warnings[0], omissions.Refusal)


def test_an_option_that_would_fail_every_login_is_refused_if_the_driver_is_known(warnings: list[str]) -> None:
    for form in ("env", "rails.yml"):
        text_of(form, "postgres", {"schema": "public"})
    text_of("django.py", "postgres", {"pool": True}, django={"new": 1})
    text_of("django.py", "mysql", {"read_timeout": 1, "charset": "utf8mb4"})
    assert warnings == []
    for form in ("libpq.uri", "php", "django.py", "sqlalchemy.url"):
        text_of(form, "postgres", {"conect_timeout": 1})
        assert isinstance(warnings[0], omissions.Refusal) == (form != "libpq.uri")
        assert warnings.pop().endswith("every login may fail; did you mean 'connect_timeout'?")
    for form in ("django.py", "sqlalchemy.url"):
        text_of(form, "mysql", {"pool": 5})
        assert "'pool' is not known" in warnings.pop()


@pytest.mark.parametrize(
    ("form", "options"),
    [
        ("php", {"ssl-mode": "PREFERRED"}),
        ("php", {"sslmode": "prefer", "ssl-ca": "/a", "tls-version": "TLSv1.3"}),
        ("php", {"max-allowed-packet": "1G"}),
        ("php", {"useSSL": False}),
        ("jdbc.properties", {"ssl-mode": "PREFERRED"}),
    ],
)
def test_a_missing_option_that_requires_no_tls_is_named(form, options, warnings) -> None:
    assert text_of(form, "mariadb", options) == text_of(form, "mariadb", {})
    assert len(warnings) == 1


def test_pdo_drops_no_rule_for_tls() -> None:
    for options in ({"tls-version": "TLSv1.3", "ssl": True}, {"ssl-crl": "/a"}, {"skip-ssl": False}):
        with pytest.raises(RenderError, match=f"'{next(iter(options))}' cannot be translated"):
            text_of("php", "mysql", options)
    assert "MYSQL_ATTR_SSL" in text_of(
        "php", "mysql", {"ssl-mode": "PREFERRED"}, php={"ssl-mode": "REQUIRED"}
    )


def test_my_cnf_keeps_what_an_application_may_depend_on(warnings) -> None:
    options = {"init-command": "SET @a=1", "connect-timeout": 5}
    assert '\nloose-connect-timeout="5"\ninit-command="SET @a=1"\n' in text_of("my.cnf", "mysql", options)
    assert "'init-command'" in warnings.pop()
    keys = {"/databases/app": json.dumps({"url": "mysql://u@a/d", "options": options})}
    resource = resource_of("database", {"my_cnf_reader": "library"})
    assert "loose-" not in rendered("database", resource, keys, "my.cnf.j2")
    assert warnings == []


@pytest.mark.parametrize("form", ["jdbc.properties", "spring.yaml", "dotnet.json", "pgbouncer.ini"])
def test_a_driver_that_cannot_find_the_default_socket_is_a_warning(form, warnings) -> None:
    assert "localhost" in text_of(form, "postgresql", {}, url="postgresql:///d")
    assert "default socket" in warnings.pop()


@pytest.mark.parametrize(
    ("names", "setting", "aliases"),
    [
        ("a", "", {"a": "a", "default": "a"}),
        ("a b", "b", {"a": "a", "default": "b"}),
        ("a default", "", {"a": "a", "default": "default"}),
        ("a default", "a", {"default": "a"}),
        ("a b", "", {"a": "a", "b": "b"}),
        ("a", "mistyped", {"a": "a"}),
    ],
)
def test_django_gets_a_default_or_a_warning(names, setting, aliases, warnings) -> None:
    keys = {f"/databases/{name}/user": "u" for name in names.split()} | {"/databases/cache": "redis://a"}
    text = rendered("database", resource_of("database", {"name": setting}), keys, "django.py.j2")
    entries = ast.literal_eval(text.partition("=")[2].strip())
    assert {alias: entry["NAME"] for alias, entry in entries.items()} == aliases
    assert bool(warnings) == ("default" not in aliases)


def test_a_plus_that_may_be_a_space_is_a_warning(warnings) -> None:
    def text(form, **beside):
        keys = {"/databases/app": json.dumps({"url": "postgres://u@a/d?options=-c+a%3Db", **beside})}
        return rendered("database", resource_of("database"), keys, f"{form}.j2")

    assert "options=-c+a%3Db" in text("env")
    assert "options=x%2By" in text("env", options={"options": "x+y"})
    text("django.py", options={"options": "x+y"})
    text("django.py", django={"options": "-c a=b"})
    assert warnings == []
    for form in ("django.py", "sqlalchemy.url", "go.dsn", "php"):
        text(form)
        assert "write %20 for a space" in warnings.pop()


def test_the_spellings_of_python_and_rails_keep_their_meaning() -> None:
    assert django_entry("mysql", {"autocommit": "False"})["OPTIONS"] == {"autocommit": False}
    assert ";charset=utf8mb4" in text_of("php", "mysql", {"encoding": "utf8mb4"})
