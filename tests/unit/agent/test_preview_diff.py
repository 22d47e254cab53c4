"""The diff of a preview keeps its form when secrets are masked in it."""

from etcd_agent.apply.preview import Preview
from etcd_agent.masking.redact import MASK, Secrets
from tests.unit.agent.support import KEY, Host, configure, snapshot


def test_a_secret_of_several_lines_keeps_its_line_feeds(tmp_path):
    host, secret = Host(tmp_path, configure(tmp_path)), "SEKRETabc\nSEKRET2"
    plan = host.applier.plan(host.resource, snapshot({KEY: secret}))
    diff = Preview(host.resource, hidden=Secrets(lambda: [secret.encode()], list)).diff(plan)
    assert diff.endswith(f"@@\n+{MASK}\n+{MASK}\n")
