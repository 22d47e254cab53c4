"""``init`` changes nothing if the agent would harm an application's file, or would not be in force there."""

from __future__ import annotations

import os
import shlex
import subprocess
from pathlib import Path

import javaproperties
import pytest

from etcd_agent import RenderError
from etcd_agent.cli import targets, terminal
from etcd_agent.model.settings import Template
from tests.plugin_support import plugin_module, rendered, resource_of, snapshot_of
from tests.unit.agent.test_init_existing import DSN, Host
from tests.waiting import WAIT_S

OLD = "postgresql://shop:old-pw@127.0.0.1/shop"
URL = f"DATABASE_URL={OLD}"
JDBC = "jdbc:postgresql://127.0.0.1/shop"
ENV, JAVA, APPLICATION = ".env", "db.properties", "application.properties"
PROFILE = "spring.config.activate.on-profile"


def login(prefix: str, url: str = "url") -> str:
    return f"{prefix}{url}={JDBC}\n{prefix}username=shop\n{prefix}password=old-pw\n"


SPRING = login("spring.datasource.")
HARMED = [
    f"case a in\na)\n{URL};;\nb) A=1\nesac\n",
    f"export {URL} KEY=1\n",
    f"export {URL} KEY\n",
    f"{URL}; KEY=1\n",
    f"{URL};KEY=1\n",
    f"{URL}&&KEY=1\n",
    f"{URL} && umask 077\n",
    f"{URL} ./migrate\n",
    f"{URL}; export DATABASE_URL\n",
    "DATABASE_URL= KEY=1\n",
    f"export {URL} \\\n  KEY=1\n",
    f"export DATABASE_URL='{OLD}' \\\n  KEY=1\n",
    f"export KEY='1' \\\n  {URL}\n",
    "DATABASE_PASSWORD=old-pw\\\nKEY=1\n",
    "DATABASE_URL=$(\n  cat url\n)\n",
    'DATABASE_URL=a"b\nc"\n',
    f"true &&\n  {URL}\n",
    f"if true; then\n  {URL}\nelse\n  {URL}\nfi\n",
    f"case $A in\na)\n  {URL}\n  ;;\n*)\n  {URL}\nesac\n",
    f"cat <<'END'\n{URL}\nEND\n",
    f'readonly HELP="set\n{URL}\n"\n',
    f"{URL}\rKEY=1\r",
]
NOT_IN_FORCE = [
    f"{URL}\nBROKER=db+{OLD}\n",
    f"{URL}\nCOPY=postgresql://shop:old-pw@$DATABASE_HOST/shop\n",
    f'DATABASE_URL="{OLD}\nKEY="1"\n',
    f"DATABASE_HOST=a\nset -a\n{URL}\nset +a\n",
    f"KEY=1 {URL}\n",
    f"KEY=1; {URL}\n",
    f"export KEY=1 \\\n {URL}\n",
    f"[ -n x ] && export {URL}\n",
    f"if false; then\n  {URL}\nfi\n",
    f"load() {{\n  {URL}\n}}\n",
    f"function load {{\n  {URL}\n}}\n",
    f"(\n{URL}\n)\n",
    f"for a in b; do\n{URL}\ndone\n",
    f"{URL}\nunset DATABASE_URL\n",
    f"{URL}\nDATABASE_URL+=_test\n",
    f"{URL}\nread DATABASE_URL < url\n",
    f'{URL}\neval "DATABASE_URL=a"\n',
    f"readonly {URL}\n",
    f"declare -x {URL}\n",
    "KEY=1\nreturn 0\n",
    f"\ufeff{URL}\n",
    f"KEY=1\r{URL}\r",
    f"DATABASE_URL: {OLD}\n",
    f"{URL}\nDSN='host=127.0.0.1 user=shop password=old-pw'\n",
    f"{URL}\nREPLICA={OLD.replace('127.0.0.1', '127.0.0.2')}\n",
    f"{URL}\nsetenv PGPASSWORD old-pw\n",
    "CONNECTION='Host=127.0.0.1;Database=shop;Username=shop;Password=old-pw'\n",
    "SOURCE='shop:old-pw@tcp(127.0.0.1)/shop'\n",
]
REFUSED = [
    *((ENV, text) for text in HARMED + NOT_IN_FORCE),
    (JAVA, f"url={JDBC}\rkey=1\r"),
    (JAVA, "url=https://shop.example\nuser=admin\n"),
    (JAVA, "password=a\npass\\u0077ord=old-pw\n"),
    (JAVA, "password=a\npass\\\n  word=old-pw\n"),
    (JAVA, f"a=1\n#---\nurl={JDBC}\n"),
    (APPLICATION, f"a=1\n!---\n{SPRING}"),
    (APPLICATION, f"spring.datasource.url=jdbc:h2:mem:a\n#---\n{PROFILE}=prod\n{SPRING}"),
    (APPLICATION, f"{SPRING}#---\n{PROFILE}=prod\nspring.datasource.password=other\n"),
    (APPLICATION, f"spring.profiles.active=a,b\n#---\n{PROFILE}=b\nspring.datasource.url=jdbc:h2:mem:a\n"),
    (APPLICATION, f"{PROFILE}=dev\n{SPRING}"),
]
REPLACED_WHOLE = [
    ("application.yml", "server:\n  port: 80\nspring:\n  datasource:\n    password: old-pw\n"),
    ("settings.py", "SECRET_KEY = 'a'\n"),
    ("appsettings.json", '{"Logging": {}}'),
    ("my.cnf", "[mysqld]\nskip-networking\n"),
    (".pgpass", "127.0.0.1:5432:shop:shop:old-pw\n"),
    ("app.conf", "[server]\nport = 80\n"),
    ("setenv.sh", f"export {URL} KEY=1\n"),
]
OTHER_NAMES = [
    (ENV, "DB_USER=shop\nDB_SECRET=old-pw\n"),
    (ENV, "MYSQL_USER=shop\nMYSQL_PASSWORD=old-pw\n"),
    (ENV, "DB_USER_PROD=shop\nDB_PASSWORD_PROD=old-pw\n"),
    (ENV, f"{URL}\nDB_PASSWORD=older\n"),
    (JAVA, login("") + "port=8080\n"),
    (JAVA, login("db.") + "user=admin\npassword=other\n"),
    (APPLICATION, login("jakarta.persistence.jdbc.")),
    (APPLICATION, f"{SPRING}SPRING_DATASOURCE_PASSWORD=older\n"),
    (APPLICATION, login("quarkus.datasource.", "jdbc.url") + "%prod.quarkus.datasource.password=older\n"),
    (ENV, "APP_NAME=shop\nDB_HOST=127.0.0.1\nDB_DATABASE=shop\nDB_USERNAME=shop\nDB_PASSWORD=old-pw\n"),
    (ENV, "DB_PASSWORD=old-pw\n"),
    (ENV, "SHOP_DB_USER=blue\nSHOP_DB_NAME=shop\nSHOP_DB_PASS=old-pw\n"),
    (ENV, "export PGUSER=shop\nexport PGPASSWORD='old-pw'\n"),
    (ENV, f"{URL}\nKENNWORT=old-pw # the same\n"),
    (ENV, f"{URL.replace('-', '%2D')}\nDB_PASSWORD=old\\-pw\n"),
    (ENV, f"{URL}\nDIRECT={OLD.replace('-', '%2d')}\n"),
    (ENV, "PW=old-pw\nDATABASE_URL=postgresql://shop:${PW}@127.0.0.1/shop\n"),
    (ENV, "DATABASE_HOST=127.0.0.1\nDATABASE_USERNAME=shop\nDATABASE_PASS=old-pw\n"),
    (ENV, f"SQLALCHEMY_DATABASE_URI={OLD}\nSTATS_URL=postgresql://ann:other@127.0.0.2/stats\n"),
    (JAVA, login("jdbc.")),
    (JAVA, login("", "jdbcUrl")),
    (JAVA, login("hibernate.connection.").replace("=", " : ").replace("-", "\\u002d")),
    (JAVA, f"jdbcUrl={JDBC}\ndataSource.user=shop\ndataSource.password=old-pw\n"),
    (JAVA, f"store={JDBC}?user=shop&password=old-pw\n"),
    (APPLICATION, login("quarkus.datasource.", "jdbc.url")),
    (APPLICATION, login("%prod.quarkus.datasource.", "jdbc.url") + "%dev.quarkus.datasource.password=a\n"),
    (APPLICATION, SPRING + login("spring.datasource.hikari.", "jdbc-url")),
    (APPLICATION, SPRING.replace("old-pw", "unused") + "spring.datasource.hikari.password=old-pw\n"),
    (APPLICATION, f"{SPRING}spring.flyway.password=${{PASSWORD:old-pw}}\n"),
]
ORDINARY = [
    (ENV, "CACHE_HOST=127.0.0.1\nCACHE_DB=1\nFEEDBACK_USER=shop\nINFLUXDB_HOST=a\n"),
    (ENV, f"set -a\n{URL.replace('old-pw', 'secret')}\nMOTTO='a secret sauce'\nset +a\n"),
    (JAVA, f"url={JDBC}\nuser=shop\npassword=old-pw\nhost=127.0.0.1\nport=8080\n"),
    (APPLICATION, f"{SPRING}spring.datasource.name=pool\n"),
    (ENV, f"APP_NAME=shop\nAPP_USER=shop\nREDIS_HOST=127.0.0.1\nREDIS_PASSWORD=other\n# {URL}\n{URL}\n"),
    (ENV, "APP_NAME=shop\nREDIS_URL=redis://:other@127.0.0.1/0\nDB_POOL=5\nHOST=127.0.0.1\nPORT=80\n"),
    (ENV, "MAIL_HOST=127.0.0.1\nMAIL_USER=shop\nMAIL_PASSWORD=other\n"),
    (ENV, f"{URL}\nSTATS_URL=postgresql://ann:other@127.0.0.1/stats\n"),
    (ENV, f"{URL}\nSTATS_DB_HOST=127.0.0.2\nSTATS_DB_NAME=stats\nSTATS_DB_USER=shop\nSTATS_DB_PASS=other\n"),
    (ENV, f"{URL}\nMIGRATIONS=postgresql://owner:other@127.0.0.1/shop\nPOSTGRES_PASSWORD=other\n"),
    (ENV, f"{URL}\nMAIL_USER=ann\nMAIL_PASSWORD=old-pw\n"),
    (ENV, f"{URL.replace('old-pw', 'shop')}\nAPP_NAME=shop\n"),
    (ENV, f"{URL}?user=shop&port=5432 # was A=1; it's old-pw\n"),
    (ENV, f"KEY=a(b$(c&(d\nTITLE=Ann's shop\n{URL}\n# don't\nWORDS=all done\n"),
    (ENV, "DATABASE_PASSWORD=two words\nDATABASE_USER = shop\nDATABASE_NAME=a;b\n"),
    (ENV, f"{URL};\nexport DATABASE_URL\nCOPY=$DATABASE_URL\nDB_PASSWORD=${{DATABASE_PASSWORD}}\n"),
    (ENV, f"if true; then\n A=1 B=2\nfi\nf() {{ return; }}\ncat <<E\nif\nE\nunset DATABASE_URL\n{URL}\n"),
    (ENV, f"\ufeffA=1\r\n{URL}\r\nKEY='a\nDATABASE_URL=b'\r\n"),
    (ENV, "DATABASE_URL=postgresql://127.0.0.1\\\n/shop\n"),
    (JAVA, f"url={JDBC}\nuser=shop\npassword=old-pw\nname=shop\nmail.user=shop\nmail.password=other\n"),
    (APPLICATION, f"spring.application.name=shop\n{SPRING}spring.datasource.hikari.pool-name=shop\n"),
    (APPLICATION, f"{SPRING}spring.flyway.password=${{spring.datasource.password}}\n#---\na=1\n"),
    (APPLICATION, f"{SPRING}#---\n{PROFILE}=test\nspring.datasource.url=jdbc:h2:mem:a\n"),
]


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setattr("etcd_agent.apply.preview._with_probes", lambda preview, *_: preview)
    monkeypatch.setattr("etcd_agent.apply.applier.ResourceApplier.probe", lambda *_, **__: None)
    return Host(tmp_path, monkeypatch)


def refusal(host: Host, target: Path, *options: str) -> str:
    before = target.read_bytes()
    status, said = host.init("database", target, *options)
    assert status == 1 and "Nothing was changed" in said and "old-pw" not in said, said
    assert os.listdir(host.folder) == [target.name] and target.read_bytes() == before
    return said


def read(target: Path) -> dict[str, str]:
    if target.name != ENV:
        return dict(javaproperties.loads(target.read_text()))
    command = ["/bin/sh", "-ac", '. "$0"; /usr/bin/env', str(target)]
    output = subprocess.check_output(command, env={}, text=True, timeout=WAIT_S)
    return dict(line.split("=", 1) for line in output.splitlines())


def conflicts(name: str, text: str, password: str | None) -> list[str]:
    """Ask the plugin alone, which is much faster than init. Without a password, the store has no keys."""
    source = str(targets.source_for("database", name))
    resource = resource_of("database", {"keep_other_lines": True}, templates=(Template(source, name),))
    keys = {"/databases/main": DSN.format(password)}
    own = rendered("database", resource, keys, source.partition(":")[2]).encode()
    snapshot = snapshot_of(keys if password else {})
    return list(
        map(str, plugin_module("database").agent_conflicts(resource, name, own, text.encode(), snapshot))
    )


@pytest.mark.parametrize(("name", "text"), REFUSED + OTHER_NAMES)
def test_a_conflict_is_named_whatever_the_store_has(name: str, text: str) -> None:
    for password in ("old-pw", "first", None):
        found = conflicts(name, text, password)
        assert found and found[0].startswith(f"{name}:") and "old-pw" not in str(found), password


@pytest.mark.parametrize(("name", "text"), ORDINARY)
def test_an_ordinary_file_has_no_conflict(name: str, text: str) -> None:
    assert [conflicts(name, text, password) for password in ("old-pw", "first", None)] == [[], [], []]


@pytest.mark.parametrize(("name", "text"), [REFUSED[0], REFUSED[-1], *REPLACED_WHOLE])
def test_a_conflict_changes_nothing(host: Host, name: str, text: str) -> None:
    refusal(host, host.file(name, text))


@pytest.mark.parametrize("name", [ENV, JAVA])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_a_wide_encoding_is_refused(host: Host, name: str, encoding: str) -> None:
    (target := host.file(name, "")).write_text("A=1\n", encoding)
    assert "UTF-16" in refusal(host, target, "--no-plan")


@pytest.mark.parametrize(("name", "text"), OTHER_NAMES)
def test_the_printed_options_replace_the_login(host: Host, name: str, text: str) -> None:
    before = read(target := host.file(name, text))
    options = refusal(host, target).partition("repeat init with: ")[2].splitlines()[0]
    status, said = host.init("database", target, *shlex.split(options))
    assert status == 0 and "warning" not in said, said
    host.apply("new%20%27pw")
    after = read(target)
    assert after.keys() == before.keys()
    for variable, value in before.items():
        if "old" in value:
            assert after[variable] == "new 'pw" or "new%20%27pw" in after[variable]
        elif variable.startswith(("APP", "STATS", "%dev")) or value in ("8080", "admin", "other"):
            assert after[variable] == value
        elif value == JDBC:
            assert after[variable] == "jdbc:postgresql://127.0.0.1:1/shop"


@pytest.mark.parametrize("plan", ["--plan", "--no-plan"])
@pytest.mark.parametrize(
    ("name", "text"), [ORDINARY[0], ("application.yml", "spring:\n  datasource:\n    password: a\n")]
)
def test_an_ordinary_file_is_accepted(host: Host, name: str, text: str, plan: str) -> None:
    status, said = host.init("database", host.file(name, text), plan)
    assert status == 0 and "warning" not in said, said


def test_init_can_be_told_to_go_on(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    target = host.file(ENV, f"{URL}\nDB_PASSWORD=old-pw\n")
    status, said = host.init("database", target, "--yes")
    assert status == 0 and f"{target}:2: DB_PASSWORD" in said
    monkeypatch.setattr(terminal, "is_interactive", lambda: True)
    assert [host.init("database", target, answers=answer)[0] for answer in ("n\n", "y\n")] == [1, 0]


@pytest.mark.parametrize("text", HARMED)
def test_a_line_that_is_added_later_fails_the_pass(host: Host, text: str) -> None:
    target = host.file(ENV, f"{URL}\n")
    assert host.init("database", target, "--no-plan")[0] == 0
    host.apply("first")
    target.write_bytes(edited := target.read_bytes() + text.encode())
    with pytest.raises(RenderError, match=r"\.env:\d+: DATABASE_"):
        host.apply("second")
    assert target.read_bytes() == edited


@pytest.mark.parametrize(
    ("plugin", "name", "variable"),
    [
        ("files", ENV, "A=user"),
        ("database", "a.json", "A=user"),
        ("database", ENV, "A"),
        ("database", ENV, "A=old-pw"),
        ("database", ENV, "a%b=user"),
        ("database", JAVA, "a b=user"),
    ],
)
def test_a_wrong_variable_is_refused(host: Host, plugin: str, name: str, variable: str) -> None:
    status, said = host.init(plugin, host.folder / name, "--variable", variable)
    assert status != 0 and "expected" in said and "old-pw" not in said and not os.listdir(host.folder)


def test_the_agent_is_not_started_to_remove_settings(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    starts: list[object] = []
    monkeypatch.setattr("etcd_agent.cli.init.check_start", lambda *_: None)
    monkeypatch.setattr("etcd_agent.cli.init.start", starts.append)
    host.store.put({"/shop/PORT": "81"})
    target = host.file(ENV, "export PORT=80 TOKEN='a b=c'\n")
    status, said = host.init("files", target, "--prefix", "/shop", "--start")
    assert status == 1 and "part of it: TOKEN\n" in said and not starts
    assert host.init("files", target, "--prefix", "/shop", "--start", "--yes")[0] == 0 and starts


@pytest.mark.parametrize(
    ("name", "text", "lost"),
    [
        (ENV, f"{URL}?sslmode=require", "lose sslmode"),
        (ENV, f"{URL}?schema=shop&connection_limit=5", "lose schema, connection_limit"),
        (ENV, URL.replace("postgresql", "postgresql+asyncpg"), "lose its driver"),
        (ENV, URL.replace("postgresql", "postgis"), "lose its driver"),
        (JAVA, f"url={JDBC}?ssl=true&ApplicationName=a&connectTimeout=5", "lose ssl"),
        (APPLICATION, f"spring.datasource.url={JDBC}?currentSchema=a&sslmode=require", "lose currentSchema"),
        (
            APPLICATION,
            "spring.datasource.url=jdbc:mysql://127.0.0.1/shop?useSSL=false&serverTimezone=UTC",
            "lose",
        ),
    ],
)
def test_a_url_loses_no_part_that_the_key_lacks(host: Host, name: str, text: str, lost: str) -> None:
    target = host.file(name, f"{text}\n")
    assert lost in refusal(host, target)
    url = text.partition("=")[2]
    host.store.put({"/app/databases/main": url + "&user=shop&password=a" * url.startswith("jdbc:")})
    status, said = host.init("database", target)
    assert status == 0, said


def test_a_url_keeps_its_kind_and_its_database(host: Host) -> None:
    target = host.file(ENV, f"DATABASE_URL={JDBC}\n")
    assert "--variable DATABASE_URL=jdbc_url" in refusal(host, target)
    host.store.put({"/app/databases/main": '{"host": "127.0.0.1", "user": "shop", "password": "a"}'})
    assert "another database, main" in refusal(host, target, "--variable", "DATABASE_URL=jdbc_url")


@pytest.mark.parametrize(
    ("name", "text", "written"),
    [
        ("shop.conf", f"{URL}\n", "DATABASE_PASSWORD=first"),
        (".rbenv-vars", "DB_PASSWORD=old-pw\n", "DB_PASSWORD=first"),
        (ENV, "database.default.username = shop\ndatabase.default.password = old-pw\n", ".password=first"),
        (ENV, "WP_DB_HOST=127.0.0.1:5432\nWP_DB_USER=shop\nWP_DB_PASSWORD=old-pw\n", "HOST=127.0.0.1:1\n"),
    ],
)
def test_unusual_names_of_files_and_variables(host: Host, name: str, text: str, written: str) -> None:
    target = host.file(name, f"WORKERS=4\n{text}")
    options = host.init("database", target)[1].partition("repeat init with: ")[2].partition("\n")[0]
    assert host.init("database", target, *shlex.split(options))[0] == 0
    host.apply("first")
    assert target.read_text().startswith("WORKERS=4\n") and written in target.read_text()


def test_no_advice_moves_a_replica_to_the_primary(host: Host) -> None:
    replica = URL.replace("127.0.0.1", "127.0.0.1:5433")
    said = refusal(host, host.file(ENV, f"{URL}\nREPLICA_{replica}\n"))
    assert "REPLICA_DATABASE_URL would keep" in said and "--variable" not in said
