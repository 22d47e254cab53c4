"""While the database in force is down, a change waits only on evidence."""

import pytest

from tests.logins.single_host import applying, start

MISSING_CA = {
    "postgres": {"sslmode": "verify-ca", "sslrootcert": "/etc/no-such-ca.pem"},
    "mysql": {"ssl-mode": "VERIFY_CA", "ssl-ca": "/etc/no-such-ca.pem"},
}


def after_an_outage(stack, folder, engine, template):
    """Return the function that applies fields, and the fields of a spare server."""
    (old, fields, run), (_, spare, run_on_spare) = start(stack, engine), start(stack, engine)
    for each in (run, run_on_spare):
        if engine == "postgres":
            each("CREATE USER app PASSWORD 'right'")
        else:
            each("CREATE USER app IDENTIFIED BY 'right'; GRANT ALL ON app.* TO app")
    apply = applying(stack, folder, template)
    assert "probe" not in apply(fields | {"user": "app"})
    old.stop()
    return apply, spare | {"user": "app"}


@pytest.mark.parametrize("template", ["django.py.j2", "env.j2"])
@pytest.mark.parametrize("engine", MISSING_CA)
def test_a_mistyped_ca_waits_and_the_repair_arrives(stack, tmp_path, engine, template):
    apply, spare = after_an_outage(stack, tmp_path, engine, template)
    assert "the change waits" in apply(spare | {"options": MISSING_CA[engine]})
    assert str(spare["port"]) not in (tmp_path / "file").read_text()
    assert "probe" not in apply(spare)
    assert str(spare["port"]) in (tmp_path / "file").read_text()


def test_a_repair_arrives_whose_password_only_the_application_knows(stack, tmp_path):
    apply, spare = after_an_outage(stack, tmp_path, "postgres", "django.py.j2")
    del spare["password"]
    assert "asks for a password" in apply(spare)
    assert str(spare["port"]) in (tmp_path / "file").read_text()
