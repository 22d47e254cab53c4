"""`etcd_agent_plugins.units` of earlier releases. Plugins now use `etcd_agent.units`."""

from dataclasses import replace

from etcd_agent import Applied, Resource, ServiceState, units

RELOAD, RESTART = units.RELOAD, units.RESTART
run, show, name = units.run, units.show, units.unit_name


def observe(systemctl: str, unit: str, resource: Resource) -> ServiceState | None:
    """The answer of ``agent_observe`` for a unit."""
    return next(iter(units.Unit(unit, resource, systemctl).observe()), None)


def act(systemctl: str, unit: str, verb: str, *, rollback: bool, timeout_s: float) -> str:
    """RELOAD or RESTART the unit if it runs; returns a line for the log. ReloadError if that fails."""
    resource = Resource(unit, "", "", (), ())
    settings = replace(resource.reload, timeout_s=timeout_s, has_own_timeout=True, observe=False)
    applied = Applied(0, (), (), rollback=rollback)
    return units.Unit(unit, replace(resource, reload=settings), systemctl).reload(applied, verb)
