"""The options, questions and output of `etcd-py setup`, `join`, `renew` and `recover`."""

from __future__ import annotations

import fcntl
import os
import socket
import subprocess
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

import click

from etcd_client.certificates.cluster import Member
from etcd_client.certificates.issue import hosts_from
from etcd_client.errors import EtcdError, InputError, NotNow, OutcomeUnknown
from etcd_common.display.questions import NoTerminal, is_confirmed
from etcd_common.display.streams import echo
from etcd_fleet.setup import SetupError, host, profiles
from etcd_fleet.setup.accounts import Accounts
from etcd_fleet.setup.invitation import Kind
from etcd_fleet.setup.joining import read_invitation
from etcd_fleet.setup.places import CA_FOLDER, CONFIGURATION, MEMBER_PROFILE
from etcd_server.setup import certificates, first_member, further_member, kept_data, recovery, survivors, unit

_FIREWALL = click.option(
    "--firewall/--no-firewall", default=True, help="Open the ports in firewalld, or not."
)


@click.group(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
def commands() -> None:
    """Prepare the host of a member."""


@commands.command()
@click.option(
    "--address",
    required=True,
    metavar="HOST,...",
    help="Where others reach this host; then further names for its certificate.",
)
@click.option("--name", help="The name of the member.  [default: that of the host]")
@click.option(
    "--metrics-from",
    multiple=True,
    metavar="ADDRESS",
    help="Let this address or network read the metrics, also of the hosts that join.",
)
@_FIREWALL
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def setup(
    address: str, name: str | None, metrics_from: Sequence[str], firewall: bool, dry_run: bool, yes: bool
) -> None:
    """Make this host the first member of a cluster with TLS, users and backups.

    It keeps the keys of a member that has run alone. After an interruption, run it again. On a member
    that is set up, it adds further names to the certificates, and repairs damaged ones.

    \b
    Example:
      etcd-py setup --address 10.0.0.1
    """
    _take_host()
    name = name or unit.read_variables(unit.SETTINGS).get("ETCD_NAME") or socket.gethostname().split(".")[0]
    own = unit.inspect(
        Member(profiles.checked_name(name), hosts_from(address)), metrics_from, firewall=firewall
    )
    checked = first_member.check(own)
    _show_plan(own, checked)
    if dry_run:
        return
    # Nothing has been changed up to here. A check belongs into `first_member.check`.
    if not checked.is_secured:
        _confirm("Set up this member?", yes=yes)
        _secure(own)
    elif checked.certificates:
        _confirm("Issue the certificates?", yes=yes)
        certificates.reissue(checked.certificates, unit.USER, datetime.now(UTC))
        echo("The certificates are issued. The member needs no restart.")
    first_member.finish(own)
    echo(
        f"Keep a copy of {CA_FOLDER} in a safe place. To add hosts and programs:",
        "  etcd-pyctl invite member NAME=ADDRESS | ssh ADDRESS etcd-py join",
        "  etcd-pyctl invite agent NAME --group GROUP --read PREFIX | ssh NAME etcd-py-agent join",
        "  etcd-pyctl invite program NAME --read PREFIX | etcd-pyctl join --owner USER",
    )
    _doctor()


@commands.command()
@click.argument("file", type=click.File("rb"), default="-")
@_FIREWALL
@click.option(
    "--wait",
    "wait_s",
    type=click.IntRange(1),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="Give up if no data arrive for so long.",
)
def join(file: BinaryIO, firewall: bool, wait_s: int) -> None:
    """Make this host a further member, with an invitation from FILE or standard input.

    It gets a vote only when it has caught up. After an interruption, run it again.

    \b
    Example:
      etcd-pyctl invite member m2=10.0.0.2 | ssh 10.0.0.2 etcd-py join
    """
    invitation = read_invitation(file, Kind.MEMBER)
    _take_host()
    member = Member(invitation.name, hosts_from(",".join(invitation.hosts)))
    further_member.join(
        unit.inspect(member, invitation.metrics_sources, firewall=firewall), invitation, wait_s
    )
    echo(f"{member.name} is a voter.")
    _doctor()


@commands.command()
def renew() -> None:
    """Renew this member's certificates if they are due, and end used and expired invitations.

    etcd-py-renew.timer runs this on each member of `setup` and `join`.
    """
    try:
        for path in certificates.renew(datetime.now(UTC)):
            echo(f"renewed {path}")
            if path.name == "ca.crt":
                echo('All clients need a copy of it: see "Your company\'s CA" in docs/how-to/security.md.')
    finally:
        _end_invitations()


@commands.command()
@click.option(
    "--copy-to",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="The directory for the copy of the data.  [default: beside them]",
)
@click.option("--dry-run", is_flag=True, help="Only compare the members, and show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def recover(copy_to: Path | None, dry_run: bool, yes: bool) -> None:
    """Go on with this host's member alone, after a majority of the members is permanently lost.

    It refuses if the cluster has a quorum, or if another survivor has newer data. It keeps a copy of the
    data, and changes no setting. After an interruption, run it again.

    \b
    Example:
      etcd-py recover
    """
    _take_host()
    recovery.start_if_stopped(dry_run=dry_run)
    member = recovery.examine()
    if member.found.others:
        echo("The members:", *(f"  {each}" for each in (member.found.own, *member.found.others)))
        survivors.refuse_harm(member.found)
        copy = kept_data.place_for_copy(member.data_dir, copy_to)
        echo("The plan:", *(f"  {step}" for step in recovery.plan(member, copy)))
        if dry_run:
            return
        echo("Members that are only cut off from this one would go on as a second cluster.")
        _confirm("Are those that do not answer permanently lost?", yes=yes)
        if not yes:  # They may have returned while the question was open.
            survivors.refuse_harm(recovery.examine().found)
        recovery.go_on_alone(member, copy)
    echo(f"{member.found.own.name} is the only member.")
    if dry_run:
        return
    if not MEMBER_PROFILE.exists():
        echo("Add the others with `etcd-pyctl member add`, each with an empty data directory.")
        return
    recovery.revoke_lost_members(member.config)
    echo(
        "To add the others, on new hosts or on their former ones:",
        "  etcd-pyctl invite member NAME=ADDRESS | ssh ADDRESS etcd-py join",
    )
    _doctor()


def _show_plan(own: unit.Unit, checked: first_member.Checked) -> None:
    """Print what `setup` is about to do."""
    if not checked.is_secured:
        echo("The plan:", *(f"  {step}" for step in first_member.plan(own)))
        if certificates.lacks_root():
            echo(f"Append the root to {CA_FOLDER}/ca.crt, or all clients will need each renewal of this CA.")
        return
    echo(f"{own.member.name} is set up already.")
    if checked.certificates:
        echo("The plan:")
    for name, wanted in checked.certificates.items():
        echo(f"  issue {certificates.FOLDER}/{name}.crt for {', '.join(wanted.hosts)}")


def _secure(own: unit.Unit) -> None:
    """Secure the first member, and say what that means for CAs and data that it has found."""
    is_tried_alone = own.is_running and not unit.SETTINGS.exists()
    may_be_restored = own.has_data and not is_tried_alone
    had_cas = len(certificates.existing_cas()) > 1
    first_member.secure(own)
    if had_cas:
        echo(
            f"The CAs in {CA_FOLDER} were kept.",
            'For new ones, see "Replacing the CAs" in docs/how-to/security.md.',
        )
    elif may_be_restored:
        _warn_of_locked_out_clients()
    if may_be_restored:
        echo("If these data are from a backup, agents fail until you run `etcd-py-agent accept-cluster`.")


def _warn_of_locked_out_clients() -> None:
    """Say how to get the former CAs back, if the data have invited users: these trust only them."""
    with profiles.load(MEMBER_PROFILE).client() as client:
        count = len(Accounts(client).invited_users())
    if count:
        echo(
            f"Warning: the CAs are new, so the {count} invited hosts, programs and people cannot connect.",
            f"Invite them again; or copy the former CAs to {CA_FOLDER}, {certificates.ADOPT_CAS}.",
            err=True,
        )


def _confirm(question: str, *, yes: bool) -> None:
    if not (yes or is_confirmed(question)):
        raise SetupError("nothing was changed")


def _end_invitations() -> None:
    profile = profiles.load(MEMBER_PROFILE)
    try:
        with profile.client() as client:
            Accounts(client).sweep()
    except (NotNow, OutcomeUnknown) as error:  # Usual at the boot.
        echo(f"the invitations are left to the next run: {error}", err=True)


def _take_host() -> None:
    """Exclude other runs until this process ends. Raises SetupError."""
    host.require_unit(unit.NAME)
    os.umask(0o022)  # The server must be able to enter new folders; secrets get their own modes.
    try:
        fcntl.flock(os.open(CONFIGURATION, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise SetupError("another `etcd-py setup`, `join` or `recover` is running on this host") from None


def _doctor() -> None:
    """Show the state of the cluster. Raises SetupError for more than warnings."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
    command = ["etcd-pyctl", "--profile", MEMBER_PROFILE.stem, "--command-timeout", "15s", "doctor"]
    if subprocess.run(command, env=variables, check=False).returncode not in (0, 1):
        raise SetupError("this member is set up, but the cluster needs attention")


def run(arguments: Sequence[str]) -> int:
    """Run one of the commands; returns the exit status."""
    try:
        commands.main(arguments, "etcd-py", standalone_mode=False)
    except click.ClickException as error:
        text, status = f"{error.format_message().rstrip('.')}; see etcd-py {arguments[0]} --help", 2
    except NoTerminal:
        text, status = "there is no terminal for the question: pass --yes; nothing was changed", 1
    except click.Abort:
        raise KeyboardInterrupt from None
    except (InputError, EtcdError, OSError) as error:
        text, status = str(error), 1
    else:
        return 0
    echo(f"etcd-py: {text}", err=True)
    return status
