"""A group whose only file becomes a certificate: what the commands say, and an undo after an expiry."""

from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.renewals import MIDDLE, REJECTED, pem
from tests.servers import start_server
from tests.waiting import wait_until

RESOURCE = """
[resource]
keys = ["/app"]
[[template]]
contents = "{{ getv('/app/value') }}"
dest = "HOST/app.conf"
mode = "0600"
[probe]
"""


def test_an_undo_does_not_return_to_an_expired_certificate(tmp_path):
    expired, valid, later = REJECTED["expired"][0], pem(MIDDLE, MIDDLE), pem(MIDDLE, MIDDLE)
    with start_server("etcd-py", tmp_path) as server, AgentFleet(tmp_path, 1, [server.url]) as fleet:

        def ctl(*arguments):
            return run_ctl(server.url, *arguments)

        def put(value):
            return ctl("put", "--wait", "--", "/app/value", value)

        (tmp_path / "h00/conf.d/app.toml").write_text(RESOURCE.replace("HOST", str(tmp_path / "h00")))
        ctl("put", "/app/value", "first")
        fleet.start("h00")
        wait_until(lambda: "APPLIED" in ctl("fleet").stdout, "the first files")
        done = put("second")
        assert done.returncode == 0 and "applied without a probe or a health check" in done.stderr

        assert "it expired on" in put(expired).stdout
        assert ctl("rollout", "force", "web").returncode == 0
        wait_until(lambda: "a served certificate has expired" in ctl("doctor").stdout, "the finding")
        assert ctl("rollout", "status", "web", "--wait").returncode == 0

        assert put(valid).returncode == 0
        refused = ctl("rollout", "undo", "web", "--yes", "--keys")
        assert refused.returncode == 1 and "it expired on" in refused.stderr
        assert ctl("rollout", "status", "web", "--wait").returncode == 0
        assert fleet.content("h00").strip() == valid.strip()
        done = put(later)
        assert done.returncode == 0, done.stdout + done.stderr
        assert fleet.content("h00").strip() == later.strip()
