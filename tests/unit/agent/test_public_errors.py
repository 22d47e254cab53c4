"""The reports of a sensitive resource tell the place and the kind of an error, and nothing of a secret."""

import pytest

from etcd_agent.errors import AgentError
from etcd_agent.fleet.report import document_of
from etcd_agent.masking.public_checks import summary
from etcd_agent.model.results import Entry, ResourceStatus, Snapshot
from etcd_agent.render.host_keys import add_keys
from etcd_agent.render.sealed import key_folder
from etcd_agent.rollout.host.outcomes import failure_text
from etcd_client.sealing import PrivateKey
from tests.unit.agent.support import Service, load_config, make_applier

PAIR, SECRET = PrivateKey(), "hunter2 500 plain.conf"
RESOURCE = """
[resource]
prefix = "/app"
keys = ["/"]
[[template]]
src = "plain.j2"
dest = "FOLDER/plain.conf"
[[template]]
src = "sealed.j2"
dest = "FOLDER/sealed.conf"
mode = "0600"
"""
TEMPLATES = {
    "plain.j2": "{\"port\":\n{{ getv('/port') }}}\n",
    "sealed.j2": "\"{{ getv('/token') }}\n{{ getv(getv('/next', '/port')) }}\"".replace("\n", "{# \n #}"),
}


class Host:
    def __init__(self, folder, settings=""):
        self.folder, self.revision = folder, 1
        self.config = load_config(
            folder, {"app": (RESOURCE + settings).replace("FOLDER", str(folder))}, TEMPLATES
        )
        add_keys(key_folder(self.config), [PAIR], self.config.state_dir)
        self.restart()
        assert self.error(port="80") == ""

    def restart(self):
        self.applier = make_applier(self.config, Service())[0]

    def error(self, is_new=True, **values):
        """Apply the keys, and return the error as the group's record and the host's report have it."""
        self.revision += is_new
        entries = {f"/app/{name}": Entry(value.encode(), self.revision) for name, value in values.items()}
        entries["/app/token"] = Entry(PAIR.public.seal("/app/token", SECRET), 1)
        (resource,) = self.config.resources
        try:
            result = self.applier.run(resource, Snapshot(7, self.revision, entries))
        except AgentError as error:
            result = error
        text = str(result) if isinstance(result, AgentError) else result.error
        reported = document_of(ResourceStatus("app", error=text), sensitive=True)["error"]
        assert reported == failure_text(result, resource) and "hunter" not in reported
        return reported.replace(f"{self.folder}/", "")


def test_an_error_of_plain_keys_is_shown_whole(tmp_path):
    assert "plain.j2:2: key /app/port does not exist" in Host(tmp_path).error()


@pytest.mark.parametrize("guess", ["/hunter2", "/nothing"])
def test_after_a_secret_was_read_only_the_place_is_shown(tmp_path, guess):
    assert Host(tmp_path).error(port="80", next=guess).startswith("sealed.j2:2: it cannot be rendered")


def test_the_values_of_a_sensitive_template_stay_hidden(tmp_path):
    error = Host(tmp_path, "sensitive = true").error()
    assert error.startswith("plain.j2:2: it cannot be rendered")


def test_a_syntax_error_has_its_file_and_line(tmp_path):
    error = Host(tmp_path, '[check]\nformat = "json"').error(port="eighty")
    assert error.startswith("check: plain.conf:2: not json")


def test_a_check_that_prints_its_files_confirms_no_guess(tmp_path):
    host = Host(tmp_path, '[check]\ncmd = "! grep BAD {{src}}"')
    assert host.error(port="BAD hunter2") == host.error(port="BAD nothing") != ""


@pytest.mark.parametrize(
    ("table", "public"), [("health]\nretries = 0", "unhealthy: health.cmd"), ("reload]", "reload.cmd")]
)
def test_a_failure_of_the_service_is_named_also_after_a_restart(tmp_path, table, public):
    host = Host(tmp_path, f'[{table}\ncmd = "cat FOLDER/sealed.conf; ! grep -q 81 FOLDER/plain.conf"')
    assert host.error(port="81").startswith(f"{public}: exit status 1")
    host.restart()
    assert host.error(port="81", is_new=False).startswith(f"{public}: exit status 1")


def test_a_failure_with_the_old_files_too_is_named(tmp_path):
    host = Host(tmp_path, '[reload]\ncmd = "! test -e FOLDER/broken"')
    (tmp_path / "broken").touch()
    assert host.error(port="81") == "reload.cmd: exit status 1; with the old files: the same"


def test_a_reload_names_the_missing_capability_although_its_output_is_withheld(tmp_path, monkeypatch):
    monkeypatch.setattr("etcd_agent.process.procfs.own_unit", lambda: "etcd-py-agent.service")
    (tmp_path / "output").write_text("kill: (812) - Operation not permitted")
    host = Host(tmp_path, '[reload]\ncmd = "cat FOLDER/output; ! grep -q 81 FOLDER/plain.conf"')
    error = host.error(port="81")
    assert "add CapabilityBoundingSet=CAP_KILL below" in error and "812" not in error


FILES = {"/etc/a.conf": b"\n" * 9, "/etc/a.conf.key": b"hunter2 /etc/b.conf:7\n", "/etc/b.conf": b"\n" * 9}


@pytest.mark.parametrize(
    ("output", "said"),
    [
        ('unknown directive "rooot" in /etc/a.conf:3', "/etc/a.conf:3: unknown directive"),
        ('unknown directive "hunter2" in /etc/a.conf.key:1', "/etc/a.conf.key:1: unknown directive"),
        (
            '"listen" directive is not allowed here in /etc/a.conf:2',
            "/etc/a.conf:2: directive is not allowed here",
        ),
        (
            "config : parsing [/etc/a.conf:4] : unknown keyword 'x' in 'global' section",
            "/etc/a.conf:4: unknown keyword",
        ),
        ('File "/etc/a.conf", line 5: SyntaxError: invalid syntax', "/etc/a.conf:5: invalid"),
        ("/etc/a.conf: syntax error at line 6", "/etc/a.conf:6: syntax error"),
        ('host not found in upstream "hunter2"', "host not found"),
        ("/etc/a.conf:4711", "/etc/a.conf: refused"),
        ("hunter2 /etc/b.conf:7", "/etc/b.conf: refused"),
        ('"duplicate" hunter2', "refused"),
    ],
)
def test_the_summary_of_a_check(output, said):
    assert summary(output, FILES).partition(";")[0] == f"check: {said}"
