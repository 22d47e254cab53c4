"""Real drivers that log in with the files of the database plugin, as an application would read them.

Each script gets a query and the paths of files. For each file it prints one line: "ok" and the first row of
the answer, or "failed" and the driver's error.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

from tests.waiting import SCENARIO_S, WAIT_S

_PYTHON = """
import sys
{}
for path in sys.argv[2:]:
    try:
        cursor = connect(path).cursor()
        cursor.execute(sys.argv[1])
        print("ok", *cursor.fetchone())
    except Exception as error:
        print("failed", repr(error))
"""
_DJANGO = """
import runpy, django.conf, django.db.utils
django.conf.settings.configure()
def connect(path): return django.db.utils.ConnectionHandler(runpy.run_path(path)["DATABASES"])["default"]
"""
_SQLALCHEMY = """
import sqlalchemy
def connect(path): return sqlalchemy.create_engine(open(path).read().strip()).raw_connection()
"""
_MYSQLCLIENT = """
import MySQLdb
def connect(path): return MySQLdb.connect(read_default_file=path)
"""
_PSYCOPG = """
import psycopg
def connect(path): return psycopg.connect(open(path).read().strip())
"""
_ASYNCPG = """
import asyncio, sys, asyncpg, sqlalchemy
for path in sys.argv[2:]:
    url = sqlalchemy.make_url(open(path).read().strip())
    async def ask():
        connection = await asyncpg.connect(**url.get_dialect()().create_connect_args(url)[1])
        return await connection.fetchrow(sys.argv[1])
    try:
        print("ok", *asyncio.run(ask()))
    except Exception as error:
        print("failed", repr(error))
"""
_PHP = r"""
foreach (array_slice($argv, 2) as $path) {
    try { echo 'ok ' . implode(' ', (@new PDO(...require $path))->query($argv[1])->fetch(PDO::FETCH_NUM)); }
    catch (PDOException $error) { echo 'failed ', json_encode($error->getMessage()); }
    echo "\n";
}
"""
_RAILS = """
require "active_record"; require "erb"; require "yaml"
ARGV.drop(1).each do |path|
  ActiveRecord::Base.establish_connection(YAML.safe_load(ERB.new(File.read(path)).result)["production"])
  puts "ok #{ActiveRecord::Base.connection.select_rows(ARGV[0])[0].join(" ")}"
rescue => error
  puts "failed #{error.message.inspect}"
end
"""
_SHELL = """
query=$1; shift
for path; do
    if answer=$({} 2>"$path.error"); then echo ok $answer; else echo failed $(cat "$path.error"); fi
done
"""


@dataclass(frozen=True)
class Client:
    template: str
    command: Sequence[str]
    is_installed: Callable[[], bool]
    driver: str = ""
    """The plugin's setting for SQLAlchemy."""

    def answers(self, query: str, paths: Sequence[Path], home: Path) -> list[str]:
        """``home`` is an empty folder, so that no file or variable of the user has an effect."""
        done = subprocess.run(
            [*self.command, query, *paths], capture_output=True, text=True, timeout=SCENARIO_S, check=False,
            env={"PATH": "/usr/bin:/bin", "HOME": str(home), "LANG": "C.UTF-8"},
        )  # fmt: skip
        lines = done.stdout.splitlines()
        assert len(lines) == len(paths), done.stdout + done.stderr
        return lines


def _succeeds(*command: str) -> Callable[[], bool]:
    return lambda: subprocess.run(["env", *command], capture_output=True, timeout=WAIT_S).returncode == 0


def _python(template: str, script: str, *modules: str, driver: str = "") -> Client:
    return Client(template, (sys.executable, "-c", script), lambda: all(map(find_spec, modules)), driver)


def _sqlalchemy(driver: str, module: str) -> Client:
    return _python("sqlalchemy.url.j2", _PYTHON.format(_SQLALCHEMY), module, driver=driver)


def _pdo(extension: str) -> Client:
    return Client("php.j2", ("php", "-r", _PHP, "--"), _succeeds("php", "--ri", extension))


def _rails(gem: str) -> Client:
    installed = _succeeds("ruby", "-e", f"gem 'activerecord'; gem '{gem}'")
    return Client("rails.yml.j2", ("ruby", "-e", _RAILS), installed)


def _program(template: str, name: str, command: str) -> Client:
    return Client(template, ("sh", "-c", _SHELL.format(command), "sh"), _succeeds(name, "--version"))


OF_MARIADB = {
    "mariadb": _program("my.cnf.j2", "mariadb", 'mariadb --defaults-file="$path" -N -e "$query"'),
    "libmariadb": _python("my.cnf.j2", _PYTHON.format(_MYSQLCLIENT), "MySQLdb"),
    "django": _python("django.py.j2", _PYTHON.format(_DJANGO), "django", "MySQLdb"),
    "pymysql": _sqlalchemy("mysql+pymysql", "pymysql"),
    "mysqlclient": _sqlalchemy("mysql+mysqldb", "MySQLdb"),
    "pdo": _pdo("pdo_mysql"),
    "rails": _rails("mysql2"),
}
OF_POSTGRESQL = {
    "psql": _program("libpq.env.j2", "psql", """set -a; . "$path"; psql -X -w -At -F ' ' -c "$query" """),
    "libpq": _python("libpq.uri.j2", _PYTHON.format(_PSYCOPG), "psycopg"),
    "django": _python("django.py.j2", _PYTHON.format(_DJANGO), "django"),
    "psycopg": _sqlalchemy("postgresql+psycopg", "psycopg"),
    "asyncpg": _python("sqlalchemy.url.j2", _ASYNCPG, "asyncpg", driver="postgresql+asyncpg"),
    "pdo": _pdo("pdo_pgsql"),
    "rails": _rails("pg"),
}
