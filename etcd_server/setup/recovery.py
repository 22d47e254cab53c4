"""`etcd-py recover`: makes this host's member a cluster of its own, after the quorum is permanently lost.

The member itself does that, at one start of its unit, so it has its usual user, settings and keys.
Invariant: no setting is changed, and the request for that start ends with this process.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from etcd_client.admin.permissions import ROOT
from etcd_client.admin.users import Users
from etcd_common.display.streams import echo
from etcd_fleet.setup import SetupError, host, profiles
from etcd_fleet.setup.accounts import Accounts
from etcd_fleet.setup.invitation import Kind
from etcd_fleet.setup.places import CONFIGURATION, MEMBER_PROFILE
from etcd_server.config.settings import Config, ConfigError, load, parse_command_line
from etcd_server.setup import kept_data, unit
from etcd_server.setup.survivors import Survey, survey
from etcd_server.startup.joining import FetchFailed
from etcd_server.storage.directory import recovery_request
from etcd_server.storage.directory.identity import IDENTITY_FILE, Identity

_POLL_S = 0.5
_START_S = 30.0
_NOTICE_TIMEOUTS = 3
"""A member notices within so many election timeouts that it has no leader."""
_FLAG = (
    f"this member has --force-new-cluster, which acts at each start: remove it from {CONFIGURATION}, "
    "and stop the member"
)


@dataclass(frozen=True, slots=True)
class Member:
    """This host's running member, and what it sees of its cluster."""

    config: Config
    data_dir: Path
    found: Survey


def start_if_stopped(*, dry_run: bool) -> None:
    """Start the member as usual, because only a running one can be compared. Raises SetupError."""
    if host.unit_property(unit.NAME, "MainPID") != "0" or host.unit_property(unit.NAME, "Job"):
        return
    variables = unit.read_variables(CONFIGURATION / "etcd-py.conf")
    if variables.get("ETCD_FORCE_NEW_CLUSTER", "") not in ("", "false"):
        raise SetupError(_FLAG)
    data_dir = Path("/var/lib/etcd-py", variables.get("ETCD_DATA_DIR", ""))
    if variables.get("ETCD_DATA_DIR") and not (data_dir / IDENTITY_FILE).exists():
        raise SetupError(f"{data_dir} has no member's data: run this on a host that has them")
    if dry_run:
        raise SetupError("this member is stopped: run `systemctl start --no-block etcd-py`, and try again")
    echo("Starting this member, to compare it with the others.")
    host.run("systemctl", "start", "--no-block", unit.NAME)


def examine() -> Member:
    """Ask this member and the others. Waits for one that is starting, or has just lost its leader.

    Raises SetupError, OSError.
    """
    member = _wait_for_member()
    if member.found.with_leader and any(each.error for each in member.found.others):
        time.sleep(_NOTICE_TIMEOUTS * member.config.election_timeout_ms / 1000)
        return _wait_for_member()
    return member


def plan(member: Member, copy: Path) -> list[str]:
    """Return the steps, for a person to confirm."""
    names = ", ".join(each.name for each in member.found.others)
    return [
        f"stop {member.found.own.name}, and copy its data to {copy}",
        f"remove {names} from the cluster for ever; writes that only they have are lost",
        f"start {member.found.own.name} as the only member",
    ]


def go_on_alone(member: Member, copy: Path) -> None:
    """Keep a copy of the data, and start the member once as a new cluster. Raises SetupError, OSError."""
    host.run("systemctl", "stop", unit.NAME)
    try:
        kept_data.keep_copy(member.data_dir, copy)
    except (SetupError, OSError) as error:
        host.run("systemctl", "start", "--no-block", unit.NAME)
        raise SetupError(f"{error}; the cluster is as before") from error
    echo(f"The data as they were are in {copy}. Delete that when the cluster works again.")
    with recovery_request.requested(member.data_dir):
        try:
            # Not `start`, which would do nothing if someone has started the member during the copy.
            host.run("systemctl", "restart", unit.NAME)
        except SetupError as error:
            raise SetupError(f"{error} Its log ends with: {unit.last_log_line()}") from None
    if _wait_for_member().found.others:
        raise SetupError("the member has started, but still has the others: see `journalctl -u etcd-py`")


def revoke_lost_members(config: Config) -> None:
    """Delete the logins of the removed members, which frees their names. Raises SetupError, EtcdError."""
    own = replace(profiles.load(MEMBER_PROFILE), endpoints=config.advertise_client_urls)
    with own.client() as client:
        users, accounts = Users(client), Accounts(client)
        for user in users.users():
            is_member = user.startswith(f"{Kind.MEMBER}-") and ROOT in users.roles_of(user)
            if is_member and user != own.user and accounts.has_joined(user):
                accounts.revoke(user)


def _wait_for_member() -> Member:
    """Return the member as soon as it answers. Raises SetupError, OSError."""
    deadline_s = time.monotonic() + _START_S
    while True:
        try:
            return _running_member()
        except (FetchFailed, ConfigError, FileNotFoundError, ProcessLookupError, ValueError) as error:
            if time.monotonic() > deadline_s:
                raise SetupError(
                    f"this member does not answer ({error}). Its log ends with: {unit.last_log_line()}"
                ) from None
        time.sleep(_POLL_S)


def _running_member() -> Member:
    """Ask the member. Its settings come from its process, so all drop-ins and credentials count.

    Raises SetupError, FetchFailed; ConfigError, OSError and ValueError while it starts or after it has ended.
    """
    process = Path("/proc", host.unit_property(unit.NAME, "MainPID"))
    if not process.exists():
        raise FetchFailed("it is not running")
    environment = dict(entry.partition("=")[::2] for entry in _words(process / "environ"))
    os.chdir(process / "cwd")  # Paths in the settings may be relative.
    config = load(parse_command_line(_flags(_words(process / "cmdline"))), environment).config
    if config.force_new_cluster:
        raise SetupError(_FLAG)
    data_dir = Path(config.data_dir).absolute()
    identity = Identity.from_text((data_dir / IDENTITY_FILE).read_text())
    return Member(config, data_dir, survey(config, identity.member_id))


def _words(path: Path) -> list[str]:
    return os.fsdecode(path.read_bytes()).split("\0")[:-1]


def _flags(command: Sequence[str]) -> Sequence[str]:
    """Return the words after the program's name, which follows those of the interpreter."""
    return command[[Path(word).name for word in command].index(unit.NAME) + 1 :]
