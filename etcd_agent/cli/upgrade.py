"""The commands ``upgrade`` and ``downgrade``. ``etcd_agent.upgrade`` plans and makes their edits."""

from __future__ import annotations

import click

from etcd_agent.adopt.place import AgentPlace
from etcd_agent.cli.agent_setup import ask, place_of
from etcd_agent.cli.reload import reload_running_agent
from etcd_agent.cli.support import store_of
from etcd_agent.cli.terminal import echo, progress
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import load
from etcd_agent.daemon import logs
from etcd_agent.disk.locks import is_locked
from etcd_agent.errors import ConfigError, GuardError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.upgrade.back import RELEASES, plan_downgrade, values_at_risk
from etcd_agent.upgrade.edits import Edits
from etcd_agent.upgrade.forward import plan_upgrade
from etcd_agent.upgrade.sealed_values import refuse_sealed_values
from etcd_common.display.streams import styled
from etcd_fleet.setup import SetupError, host

_DRY_RUN = click.option("--dry-run", is_flag=True, help="only show the plan; exit status 6 if it has changes")
_YES = click.option("--yes", is_flag=True, help="do not ask")


@click.command()
@_DRY_RUN
@_YES
@click.pass_context
def upgrade(context: click.Context, dry_run: bool, yes: bool) -> None:
    """Add the protections of a new host to older settings.

    Run it after the packages are upgraded, and after `etcd-pyctl upgrade`. It adds probes and the health
    checks of adopted upstreams, lets an invited host answer --check, and takes back what `downgrade` has
    done. It shows the plan and asks; then the running agent loads its new settings.

    \b
    Example:
      etcd-py-agent upgrade
    """
    logs.set_up("critical", "text")  # the command reports each failure itself
    place = place_of(context)
    config = load(place.path, place.instance)
    with store_of(config) as store, progress("reading the settings, and trying the sites"):
        edits = plan_upgrade(place, config, store)
    _carry_out(place, config, edits, dry_run=dry_run, yes=yes)
    if place.is_packaged and any(path.endswith(".conf") for path in edits.reasons):
        try:
            host.run("systemctl", "daemon-reload")
        except SetupError as error:
            raise ConfigError(str(error)) from error


@click.command()
@click.argument("release", type=click.Choice(RELEASES))
@_DRY_RUN
@_YES
@click.pass_context
def downgrade(context: click.Context, release: str, dry_run: bool, yes: bool) -> None:
    """Prepare the settings for an earlier release.

    Run it before you install the packages of that release. It removes the settings with which that agent
    does not start, and keeps a copy of each file. It disables a resource whose files that agent would
    damage. It shows the plan and asks. `upgrade` takes all of it back.

    If that agent would load a held, rolled back, undone or sealed value, the command names the value and
    its cure, changes nothing, and exits with 3.

    \b
    Example:
      etcd-py-agent downgrade 0.6.0
    """
    logs.set_up("critical", "text")
    place = place_of(context)
    config = load(place.path, place.instance)
    edits = plan_downgrade(config, release)
    with progress("looking for held and undone values"):
        refuse_sealed_values(config, release)
        at_risk = values_at_risk(config, release, edits)
    if any(each.would_be_loaded for each in at_risk):
        echo(*(line for each in at_risk for line in each.lines()), err=True)
        raise GuardError(
            f"{release} would load what is held back here: correct it, let the agent apply that, and repeat "
            "this command. Nothing was changed"
        )
    for each in at_risk:
        what, cure = each.lines()
        echo(styled(f"warning: {what}", fg="yellow"), cure, err=True)
    _carry_out(place, config, edits, dry_run=dry_run, yes=yes)
    if at_risk:
        echo(f"Clear up the warnings before you install {release}, which may load such a value.")
    else:
        echo(f"You can now install the packages of {release}.")


def _carry_out(place: AgentPlace, config: AgentConfig, edits: Edits, *, dry_run: bool, yes: bool) -> None:
    """Show the plan, ask, write the files, and have the running agent load them."""
    for path, reasons in edits.reasons.items():
        echo(styled(path, bold=True), *(f"  {line}" for reason in reasons for line in reason.split("\n")))
    warnings = list(edits.warnings)
    if edits.reasons and tables.read_text(place.path).startswith("# Written by the Ansible role"):
        warnings.append("Ansible replaces the files that it has copied here: change their sources too")
    for warning in warnings:
        echo(styled(f"warning: {warning}", fg="yellow"), err=True)
    if not edits.reasons:
        echo("There is nothing to change.")
        return
    ask("Change these files?", dry_run=dry_run, yes=yes)
    edits.carry_out(place, config)
    echo("The new settings are written.")
    if is_locked(config.state_dir):
        echo(f"The running agent has them: {reload_running_agent(config.state_dir)}")
