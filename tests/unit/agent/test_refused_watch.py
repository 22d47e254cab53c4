"""The agent's watch waits at a refused login, and its status says what to do."""

from types import SimpleNamespace

from etcd_agent.config.agent_file import load
from etcd_agent.store.follower import Follower, Store
from etcd_client import Unauthenticated
from tests.waiting import FOREVER_S


def test_an_invited_agent_names_a_revocation(tmp_path):
    password = tmp_path / "agent.login" / "password"
    password.parent.mkdir()
    password.touch(0o600)
    password.write_text("secret")
    (tmp_path / "agent.toml").write_text(
        f'username = "agent"\npassword_file = "{password}"\nstate_dir = "{tmp_path}/state"\n'
    )
    config = load(str(tmp_path / "agent.toml"))
    callbacks = dict.fromkeys(("on_list", "on_batch", "on_trouble"), print)
    follower = Follower(Store(config), "/a", ["/a"], watch=True, retry=config.backend.retry, **callbacks)
    follower._watch = SimpleNamespace(last_error=Unauthenticated("authentication failed"))
    assert follower.trouble(0) is None
    assert "invite this host again" in follower.trouble(FOREVER_S)
