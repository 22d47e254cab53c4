"""An operator's rollback of a managed block."""

from etcd_agent.model.results import APPLIED, HELD
from tests.unit.agent.support import Service, load_config, make_applier, snapshot


def test_lines_outside_the_block_do_not_end_the_hold(tmp_path):
    hosts = tmp_path / "hosts"
    text = f'[resource]\nkeys = ["/hosts"]\n[[template]]\nsrc = "hosts:hosts.j2"\ndest = "{hosts}"\n'
    config = load_config(tmp_path, {"names": text + "[plugins.hosts]\nmanaged_block = true\n"}, {})
    (resource,), (applier, _) = config.resources, make_applier(config, Service())

    def apply(number):
        return applier.run(resource, snapshot({"/hosts/db": f"10.0.0.{number}"}, number)).kind

    assert (apply(1), apply(2)) == (APPLIED, APPLIED)
    applier.roll_back(resource, None)
    hosts.write_text(hosts.read_text() + "192.0.2.9 mine\n")
    assert apply(2) == HELD and "10.0.0.1" in hosts.read_text()
    assert apply(3) == APPLIED and "mine" in hosts.read_text()
