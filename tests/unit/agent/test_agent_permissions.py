"""The permissions that an agent needs, and the commands that grant them."""

from __future__ import annotations

from pathlib import Path

from etcd_agent.cli.roles import commands
from etcd_agent.config import agent_file
from etcd_agent.fleet.permissions import needs
from etcd_agent.model.settings import AgentConfig
from tests.unit.agent.support import load_config, write_tree

HEAD = """
[host]
id = "h 1"
[rollout]
group = "web"
canary = ["c1", "c2"]
[report]
enabled = true
[schema]
prefix = "/_schemas"
"""


def resource(*keys: str, dest: str = "/a") -> str:
    return f'[resource]\nkeys = {list(keys)}\n[[template]]\nsrc = "a.j2"\ndest = "{dest}"\n'


def described(config: AgentConfig) -> list[tuple[str, str]]:
    return [(str(need.permission), need.reason) for need in needs(config)]


def test_every_part_of_the_configuration_has_its_permissions(tmp_path: Path) -> None:
    write_tree(tmp_path, {"services.d/web.toml": '[service]\naddress = "10.0.0.1:80"\n'})
    resources = {"a": resource("/app/x", "/b"), "b": resource("/app", dest="/b")}
    config = load_config(tmp_path, resources, {}, HEAD)
    assert described(config) == [
        ("read [/app, /app0)", "keys of a, b"),
        ("read [/b, /b0)", "keys of a"),
        ("read prefix /_agents/deletions/", "deletions that their writers have permitted"),
        ("read prefix /_agents/retries/", "requests for a retry"),
        ("read [/_schemas, /_schemas0)", "schemas of the values"),
        ("readwrite /services/web/h%201", "registration of web"),
        ("readwrite prefix /_agents/rollout/web/", "rollout of group web"),
        ("read /_agents/rollout/web", "policy of group web"),
        ("readwrite prefix /_last_good/web/a/%2Fapp%2Fx/", "last good state of /app/x"),
        ("readwrite prefix /_last_good/web/a/%2Fb/", "last good state of /b"),
        ("readwrite prefix /_last_good/web/b/%2Fapp/", "last good state of /app"),
        ("read /_agents/status/c1", "whether the canary c1 is alive"),
        ("read prefix /_agents/status/c1/", "reports of the canary c1"),
        ("read /_agents/status/c2", "whether the canary c2 is alive"),
        ("read prefix /_agents/status/c2/", "reports of the canary c2"),
        ("write /_agents/status/h%201", "report of the host"),
        ("readwrite prefix /_agents/status/h%201/", "reports of its resources"),
    ]


def test_only_what_is_configured(tmp_path: Path) -> None:
    assert described(load_config(tmp_path, {}, {}, "report.enabled = false\n")) == []
    (tmp_path / "every").mkdir()
    head = '[host]\nid = "h"\n[report]\nenabled = false\n'
    config = load_config(tmp_path / "every", {"a": resource("/")}, {}, head)
    assert described(config) == [("read every key", "keys of a")]
    assert list(commands(config, "etcdctl", "me", "agent-h")) == [
        f"# The permissions of the agent on h, from {config.source}",
        "etcdctl role add agent-h",
        "# keys of a",
        "etcdctl role grant-permission agent-h read --prefix ''",
        "# asks for a password; agent.toml needs username = 'me' and a password_file",
        "etcdctl user add me",
        "etcdctl user grant-role me agent-h",
    ]


def test_the_commands_are_safe_for_a_shell(tmp_path: Path) -> None:
    """A name or key cannot add a command, also not after a comment."""
    password = tmp_path / "pass word"
    head = f'username = "a;b"\npassword_file = "{password}"\n[host]\nid = "x\\nreboot"\n'
    head += "[report]\nenabled = false\n"
    config = load_config(tmp_path, {"a": resource("/a b$(reboot)")}, {}, head)
    found = list(commands(config, "etcdctl", "a;b", "r"))
    assert found[0].startswith("# The permissions of the agent on x\\nreboot, from ")
    assert found[3] == "etcdctl role grant-permission r read '/a b$(reboot)' '/a b$(reboot)0'"
    assert found[8:10] == [
        f"# asks for the password, because there is no {password} now",
        "etcdctl user add 'a;b'",
    ]
    password.write_text("secret")
    password.chmod(0o600)
    config = agent_file.load(config.source)
    assert list(commands(config, "etcdctl", "a;b", "r"))[8] == (
        f"etcdctl user add 'a;b' --interactive=false < '{password}'"
    )


def test_the_agents_of_a_group_share_a_role_for_the_keys_of_its_resources(tmp_path: Path) -> None:
    outside = resource("/own", dest="/b") + "[rollout]\nurgent = true\n"
    config = load_config(tmp_path, {"a": resource("/app"), "b": outside}, {}, HEAD)
    assert [line for line in commands(config, "etcdctl", "me", "r") if "keys-of-web" in line] == [
        "etcdctl role get keys-of-web >/dev/null 2>&1 || etcdctl role add keys-of-web",
        "etcdctl role grant-permission keys-of-web read /app /app0",
        "etcdctl role grant-permission keys-of-web readwrite --prefix /_last_good/web/a/%2Fapp/",
        "etcdctl user grant-role me keys-of-web",
    ]
