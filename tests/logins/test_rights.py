"""A new account is compared with the old account, object by object, on real servers."""

from __future__ import annotations

import re

import pytest

from tests.logins.single_host import applying, start
from tests.waiting import wait_until

ALL = "SELECT, INSERT, UPDATE, DELETE"


@pytest.mark.parametrize("template", ["django.py.j2", "spring.properties.j2"])
@pytest.mark.parametrize("engine", ["postgres", "mariadb", "mysql"])
def test_a_rotation_keeps_each_right(stack, tmp_path, engine, template):
    _, fields, run = start(stack, engine)
    is_postgres = engine == "postgres"
    by = "PASSWORD" if is_postgres else "IDENTIFIED BY"
    run("CREATE TABLE u (a INT); CREATE TABLE dropped (a INT); CREATE TABLE migrations (a INT)")
    for user in ("chief", "blue", "green"):
        run(f"CREATE USER {user} {by} 'right'; GRANT {ALL} ON u TO {user}")
    run("ALTER USER chief SUPERUSER" if is_postgres else "GRANT ALL ON app.* TO chief")
    run(f"GRANT {ALL} ON dropped TO blue")
    apply_fields = applying(stack, tmp_path, template)

    def apply(user):
        return apply_fields(fields | {"user": user})

    def waits(cause):
        wait_until(lambda: re.search(cause, apply("green")), cause)  # A pass may repeat an earlier answer.
        assert "green" not in (tmp_path / "file").read_text()

    assert "probe" not in apply("chief")
    assert "migrations" in apply("blue")
    assert "migrations" in apply("blue")  # The warning outlasts the pass.
    assert "blue" in (tmp_path / "file").read_text()
    run(f"DROP TABLE dropped; CREATE TABLE t (a SERIAL); GRANT {ALL} ON t TO blue")
    if is_postgres:
        run("GRANT USAGE ON t_a_seq TO blue")
    waits(r"lacks SELECT on (public\.)?t\b")
    run(f"ALTER USER blue {by} 'other'")
    waits("lacks SELECT .* is refused too")
    run("GRANT SELECT, INSERT, UPDATE ON t TO green")
    waits(r"lacks DELETE on (public\.)?t\b")
    run(f"CREATE ROLE writers; GRANT {ALL} ON t TO writers; GRANT writers TO green")
    run("REVOKE SELECT, INSERT, UPDATE ON t FROM green")
    if is_postgres:
        waits("lacks USAGE on public.t_a_seq")
        run("GRANT USAGE ON t_a_seq TO green")
    else:
        run(f"SET DEFAULT ROLE writers {'TO' if engine == 'mysql' else 'FOR'} green")
    wait_until(lambda: "probe" not in apply("green"), "the change is applied without a warning")
    assert "green" in (tmp_path / "file").read_text()


@pytest.mark.parametrize("engine", ["postgres", "mariadb"])
def test_without_the_comparison_a_lost_right_to_a_table_only_warns(stack, tmp_path, engine):
    _, fields, run = start(stack, engine)
    by = "PASSWORD" if engine == "postgres" else "IDENTIFIED BY"
    run("CREATE TABLE u (a INT); CREATE TABLE t (a INT)")
    for user in ("blue", "green"):
        run(f"CREATE USER {user} {by} 'right'; GRANT {ALL} ON u TO {user}")
    run(f"GRANT {ALL} ON t TO blue")
    apply = applying(stack, tmp_path, "django.py.j2", "compare = false")
    apply(fields | {"user": "blue"})
    assert "lacks SELECT" in apply(fields | {"user": "green"})
    assert "green" in (tmp_path / "file").read_text()


@pytest.mark.parametrize("engine", ["postgres", "mariadb"])
def test_without_the_comparison_a_user_needs_only_some_right(stack, tmp_path, engine):
    _, fields, run = start(stack, engine)
    by = "PASSWORD" if engine == "postgres" else "IDENTIFIED BY"
    users = {
        "wide": ALL,
        "appends": "SELECT, INSERT",
        "logs": "INSERT",
        "edits": "SELECT, UPDATE",
        "viewer": "SELECT",
    }
    run("CREATE TABLE t (a INT)")
    for user, rights in users.items():
        run(f"CREATE USER {user} {by} 'right'; GRANT {rights} ON t TO {user}")
    apply = applying(stack, tmp_path, "django.py.j2", "compare = false")
    for user in list(users)[1:]:
        apply(fields | {"user": "wide"})
        said, waits = apply(fields | {"user": user}), (engine, user) == ("postgres", "viewer")
        assert ("waits" if waits else "lacks") in said and (user in (tmp_path / "file").read_text()) != waits
    run(f"ALTER USER wide {by} 'other'")
    wait_until(lambda: "waits" not in apply(fields | {"user": "viewer"}), "the only working login is applied")
