"""`etcd-pyctl`: etcdctl's commands, options, output and exit statuses, and more, for etcd and etcd-py."""

from __future__ import annotations

import atexit
import gc
import os
import sys
from typing import Any, NoReturn

import click

from etcd_client.errors import EtcdError, InputError
from etcd_common.display.streams import echo, end, escape_warnings, open_streams
from etcd_ctl.commandline import ARGUMENTS, FEATURE, INTERRUPTED, Failure, Program
from etcd_ctl.formats import Unsupported
from etcd_ctl.settings import common_options

PROGRAM, LINK = "etcd-pyctl", "etcdctl"
"""The program, and the name of the link by which scripts for etcdctl call it."""
COMPLETE = "_ETCD_PYCTL_COMPLETE"
"""The variable by which a shell asks for completions, as click names it."""

# The families of commands, in the order of the help. A command is "module:attribute" below etcd_ctl.
FAMILIES = {
    "Keys": {
        "get": "data.keys:get",
        "put": "data.keys:put",
        "set": "data.keys:set_",
        "del": "data.keys:delete",
        "txn": "data.txn:txn",
        "watch": "data.watch:watch",
        "compaction": "data.keys:compaction",
        "lease": "data.leases:lease",
        "lock": "data.locks:lock",
        "elect": "data.locks:elect",
        "history": "data.past:history",
        "diff": "data.past:diff",
        "tree": "data.tree:tree",
        "edit": "data.edit:edit",
        "export": "data.transfer:export",
        "apply": "data.transfer:apply",
        "copy": "data.environments:copy",
        "log": "data.log:log",
        "revert": "data.revert:revert",
        "proposal": "data.proposals:proposal",
        "grep": "data.grep:grep",
        "secret": "data.sealing:secret",
        "service": "data.services:service",
    },
    "Hosts": {
        "fleet": "fleet.commands:fleet",
        "group": "fleet.commands:group",
        "rollout": "fleet.commands:rollout",
    },
    "Cluster": {
        "endpoint": "cluster.endpoints:endpoint",
        "cluster-health": "v2.cluster:cluster_health_v3",
        "member": "cluster.members:member",
        "move-leader": "cluster.members:move_leader",
        "alarm": "cluster.maintenance:alarm",
        "discovery": "cluster.discovery:discovery",
        "snapshot": "cluster.snapshot:snapshot",
        "defrag": "cluster.maintenance:defrag",
        "downgrade": "cluster.maintenance:downgrade",
        "status": "cluster.endpoints:own_status",
        "top": "cluster.top:top",
        "doctor": "cluster.doctor:doctor",
    },
    "Users": {
        "invite": "setup.invite:invite",
        "join": "setup.profile:join",
        "grant": "setup.invite:grant",
        "revoke": "setup.invite:revoke",
        "upgrade": "setup.upgrade:upgrade",
        "profile": "setup.profile:profile",
        "auth": "security.auth:auth",
        "user": "security.users:user",
        "role": "security.roles:role",
        "audit": "security.audit:audit",
    },
    "Tools": {
        "make-mirror": "data.mirror:make_mirror",
        "migrate": "data.migrate:migrate",
        "check": "cluster.check:check",
        "cert": "security.cert:cert",
        "completion": "completion:completion",
        "options": "about:options",
        "version": "about:version",
    },
}


@click.group(
    cls=Program,
    families=FAMILIES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@common_options(shown=True)
@click.version_option(package_name="etcd-py", prog_name=PROGRAM)
def commands(**options: Any) -> None:
    """Read, write and watch keys in etcd-py or etcd. Scripts for etcdctl work unchanged.

    \b
    Examples:
      etcd-pyctl put /app/db postgres://db1/app
      etcd-pyctl get --prefix /app/
      etcd-pyctl watch --prefix /app/
      etcd-pyctl endpoint status --cluster -w table

    The options below may stand anywhere, and each can be set in the environment: ETCDCTL_ and the long
    option, such as ETCDCTL_ENDPOINTS, ETCDCTL_COMMAND_TIMEOUT or ETCDCTL_PASSWORD.

    The commands for files are passed on to etcd-pyutl: backup, sql, import, hashkv, snapshot status and
    snapshot restore.

    \b
    Exit status:
      0    done
      1    the server refused the request or did not respond, or an option is unknown
      2    leases: the server refused the request or did not respond
      3    txn, watch: the input cannot be used
      4    the value of an option, or the output format, is not supported
      5    the server ended the watch, or there is no whole snapshot
      6    fleet, rollout: hosts need attention; --wait: the rollout is paused; reseal: a key is skipped
      7    the hosts or an approver have rejected the change, or it would lose or leak something
      8    --wait: it has failed or was undone, or a host whose agent is stopped lacks it
      9    --wait: another write has replaced it
      10   --wait: the time is up
      11   apply --exit-code: the keys differ from the files
      12   put --wait: the key is new, and no template reads it
      128  the arguments are wrong
      130  interrupted
    """


def main(arguments: list[str] | None = None) -> NoReturn:
    """The program: every failure is one line on standard error and an exit status of `commands`' help."""
    text = ""
    name = LINK if os.path.basename(sys.argv[0]) == LINK else PROGRAM
    open_streams()
    escape_warnings()
    atexit.register(gc.freeze)  # Spares the search for cycles in all modules when the process ends.
    program: click.Group = commands
    if os.environ.get("ETCDCTL_API") == "2":
        from etcd_ctl.v2.keys import commands as program
    try:
        status = program.main(arguments, name, COMPLETE, standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message())
        status = 0
    except click.ClickException as error:
        text, status = _refused(error)
    except Unsupported as error:
        text, status = f"{error} not supported as output format", FEATURE
    except EtcdError as error:
        from etcd_ctl.hints import told

        text, status = told(error), getattr(error, "exit_status", 1)
    except click.Abort:
        status = INTERRUPTED
    except InputError as error:
        text, status = str(error), 1
    except OSError as error:
        text, status = f"{error.filename or 'the system'}: {error.strerror}", 1
    if text:
        echo(f"Error: {text}", err=True)
    end(status)


def _refused(error: click.ClickException) -> tuple[str, int]:
    """The line and the exit status for a command line that cannot be used."""
    if isinstance(error, Failure):
        return error.format_message(), error.status
    context = getattr(error, "ctx", None)
    hint = f"; see {context.command_path} --help" if context else ""
    if isinstance(error, click.NoSuchOption):
        return f"unknown flag: {error.option_name}{hint}", 1
    if isinstance(error, click.BadOptionUsage):
        return f"{error.format_message().rstrip('.')}{hint}", 1
    of_option = isinstance(getattr(error, "param", None), click.Option)
    choice = of_option and isinstance(error.param.type, click.Choice)  # type: ignore[attr-defined]
    status = FEATURE if choice else 1 if of_option else ARGUMENTS
    return f"{error.format_message().rstrip('.')}{hint}", status


__all__ = ["Failure", "commands", "main"]
