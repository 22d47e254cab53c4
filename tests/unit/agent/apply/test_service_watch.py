"""The watch asks for a pass when a service has changed between two looks."""

from dataclasses import replace
from types import SimpleNamespace

from etcd_agent.apply.service.service_watch import ServiceWatch
from etcd_agent.model.service import Activity, ServiceState


def test_a_further_crash_is_noticed_although_the_unit_is_down_at_each_look():
    unit = ServiceState("app.service", Activity.FAILED, awaits_restart=True)
    resource = SimpleNamespace(name="app")
    watch = ServiceWatch(SimpleNamespace(look=lambda *_: (unit,)))
    watch.note(resource, None, (unit,))
    assert not any(watch.changed() for _ in range(4))
    unit = replace(unit, restarts=1)
    assert [each for _ in range(4) for each in watch.changed()] == [resource]
