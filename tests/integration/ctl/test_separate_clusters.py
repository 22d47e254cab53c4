"""Members that were first started alone do not pass for one cluster."""

from tests.ctl import run_ctl
from tests.servers import EtcdPy, free_ports


def test_members_that_were_tried_alone(tmp_path):
    own, other = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    flags = ["--initial-advertise-peer-urls", own, "--initial-cluster", f"m1={own}"]
    (tmp_path / "twin").mkdir()
    with EtcdPy(tmp_path, flags=flags) as member, EtcdPy(tmp_path / "twin", flags=flags) as twin:
        done = run_ctl(f"{member.url},{twin.url}", "doctor")
        assert done.returncode == 2 and "are separate clusters" in done.stdout
        assert "separate" not in run_ctl(f"{member.url},localhost:{member.client_port}", "doctor").stdout

        member.stop()
        member.add_flags("--initial-cluster", f"m1={own},m2={other}")
        member.start()
        done = run_ctl(member.url, "endpoint", "health")
        assert done.returncode == 1
        for said in (done.stderr, member.log_tail(), run_ctl(member.url, "doctor").stdout):
            assert "without m2" in said and f"empty {member.data_dir}" in said

        run_ctl(member.url, "member", "add", "m2", "--learner", "--peer-urls", other)
        assert run_ctl(member.url, "endpoint", "health").returncode == 0
