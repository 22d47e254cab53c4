"""The entry of the command `etcd-py`. It imports nothing before it can be interrupted, and little for the
version, which scripts ask for again and again. What the command does is in `commands.py`.
"""

from __future__ import annotations

import sys

INTERRUPTED = 130


def main(arguments: list[str] | None = None) -> int:
    """Run the command; returns the exit status."""
    arguments = sys.argv[1:] if arguments is None else arguments
    try:
        status = _run(arguments)
        print(end="", flush=True)
        return status
    except KeyboardInterrupt:
        return INTERRUPTED
    except OSError as error:
        from etcd_common.display.streams import report_lost_output

        return report_lost_output("etcd-py", error)


def _run(arguments: list[str]) -> int:
    if arguments in (["--version"], ["-version"], ["version"]):
        from etcd_server.version import describe

        print(describe(), end="")
        return 0
    if arguments and arguments[0] in ("setup", "join", "renew", "recover"):
        from etcd_server.setup import commands

        return commands.run(arguments)
    if len(arguments) == 2 and arguments[0] == "inside-unit":  # Only for `setup` and `join`.
        from etcd_server.setup import inside_unit

        return inside_unit.run(arguments[1])
    from etcd_server.startup.commands import run

    return run(arguments)


if __name__ == "__main__":
    sys.exit(main())
