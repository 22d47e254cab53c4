"""A jdbc: URL reaches Java as it is, and any other program converted, or not at all."""

import json

import pytest

from etcd_agent.model import omissions
from tests.plugin_support import plugin_module, resource_of, view_of

PG, MYSQL, MARIADB = (f"jdbc:{name}://a:1/d?user=u&password=p" for name in ("postgresql", "mysql", "mariadb"))
OF_BOTH = ("database_env", "database_json", "sqlalchemy_url", "django_databases", "go_dsn", "dotnet_string")
OF_BOTH += ("rails_yaml", "php_array")
FORMATS = [(PG, name) for name in (*OF_BOTH, "libpq_uri", "libpq_dsn", "libpq_env", "pgbouncer_ini")]
FORMATS += [(MYSQL, name) for name in (*OF_BOTH, "my_cnf", "mysql_url")]


def call(function, value, **settings):
    """The text of a function of templates, and its refusals."""
    resource, functions = resource_of("database", settings), {}
    plugin_module("database").agent_register_functions(functions.__setitem__, resource)
    keys = {"/databases/app": value if isinstance(value, str) else json.dumps(value)}
    with omissions.collected() as lines:
        text = functions[function](view_of(resource, keys))
    return text, [line for line in lines if isinstance(line, omissions.Refusal)]


@pytest.mark.parametrize(
    ("url", "options", "expected"),
    [
        (PG, "prepareThreshold=0&readOnly=false&ssl=false", ""),
        (PG, "ssl=true", "sslmode=verify-full"),
        (PG, "ssl=TRUE&sslrootcert=/ca", "sslmode=verify-full&sslrootcert=%2Fca"),
        (PG, "sslmode=require&sslfactory=org.postgresql.ssl.NonValidatingFactory", "sslmode=require"),
        (PG, "channelBinding=require&gssEncMode=require", "channel_binding=require&gssencmode=require"),
        (PG, "currentSchema=s1", "options=-c%20search_path%3Ds1"),
        (PG, "targetServerType=primary", "target_session_attrs=read-write"),
        (MYSQL, "serverTimezone=UTC&allowPublicKeyRetrieval=true", ""),
        (MYSQL, "useSSL=false", "ssl-mode=DISABLED"),
        (MYSQL, "useSSL=true&requireSSL=true&verifyServerCertificate=false", "ssl-mode=REQUIRED"),
        (MYSQL, "useSSL=true&verifyServerCertificate=true", "ssl-mode=VERIFY_CA"),
        (MYSQL, "useSSL=false&sslMode=VERIFY_IDENTITY", "ssl-mode=VERIFY_IDENTITY"),
        (MYSQL, "sslMode=REQUIRED&tlsVersions=TLSv1.3", "ssl-mode=REQUIRED&tls-version=TLSv1.3"),
        (MARIADB, "useSsl=true", "ssl-mode=VERIFY_IDENTITY"),
        (MARIADB, "useSsl=true&trustServerCertificate=true", "ssl-mode=REQUIRED"),
        (MARIADB, "sslMode=verify-ca&serverSslCert=/ca", "ssl-ca=%2Fca&ssl-mode=VERIFY_CA"),
    ],
)
def test_the_url_of_other_programs_has_the_standard_options(url, options, expected):
    scheme = "postgresql" if url == PG else "mysql"
    text, refusals = call("database_env", f"{url}&{options}", variables=["U=url"], env_reader="docker")
    assert (text, refusals) == (f"U={scheme}://u:p@a:1/d?{expected}".rstrip("?") + "\n", [])


@pytest.mark.parametrize(("url", "function"), FORMATS)
def test_each_format_is_that_of_the_plain_url(url, function):
    is_postgresql = url == PG
    plain = url.removeprefix("jdbc:") + ("&sslmode=verify-full" if is_postgresql else "&ssl-mode=REQUIRED")
    stored = url + ("&ssl=true" if is_postgresql else "&useSSL=true")
    assert call(function, stored, pgbouncer="port=1") == (call(function, plain, pgbouncer="port=1")[0], [])


@pytest.mark.parametrize(("url", "function"), FORMATS)
def test_no_format_drops_a_protection_silently(url, function):
    name = "socketFactory" if url == PG else "trustCertificateKeyStoreUrl"
    (refusal,) = call(function, f"{url}&{name}=secret")[1]
    assert name in refusal and "secret" not in refusal
    assert call(function, {"url": url, "jdbc": {name: "secret"}})[1] == []


@pytest.mark.parametrize(
    "url",
    [
        f"{PG}&ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory",
        f"{PG}&readOnly=true",
        f"{PG}&currentSchema=my-schema",
        f"{PG}&targetServerType=preferPrimary",
        f"{MYSQL}&sessionVariables=sql_mode=ANSI",
        f"{MARIADB}&sslMode=verify-full&serverSslCert=classpath:ca.pem",
    ],
)
def test_a_parameter_without_an_equivalent_is_refused(url):
    assert len(call("database_env", url)[1]) == 1
    assert call("spring_properties", url)[1] == []


def test_an_option_that_the_driver_lacks_is_refused_without_ending_the_rendering():
    text, (refusal,) = call("go_dsn", f"{MARIADB}&sslMode=verify-full&serverSslCert=/ca")
    assert "tls=true" in text and "'ssl-ca' cannot be translated" in refusal


def test_other_engines_keep_their_options():
    assert call("mongodb_url", "jdbc:mongodb://a:1/d?authSource=x")[0] == "mongodb://a:1/d?authSource=x"


@pytest.mark.parametrize(
    ("function", "field"), [("database_env", "jdbc_url_with_login"), ("jdbc_properties", "url")]
)
def test_java_gets_the_url_as_it_is(function, field):
    url = "jdbc:mysql://a:1/d?password=p&serverTimezone=UTC&useSSL=false&user=u"
    text, _ = call(function, url, variables=[f"U={field}"], env_reader="docker")
    assert text.replace("\\", "") == f"U={url}\n"
