"""When an undo must name its rollout."""

import pytest

from etcd_fleet.operator.review import has_failed_everywhere
from etcd_fleet.protocol.progress import Progress


@pytest.mark.parametrize(("failed", "expected"), [((), False), (("web2",), False), (("web1", "web2"), True)])
def test_a_state_that_one_host_runs_well_has_not_failed(failed, expected):
    assert has_failed_everywhere(Progress(failed=failed, known_hosts=2)) is expected
