"""`--debug`: the options and each request, on standard error."""

from __future__ import annotations

import logging
import sys
from collections.abc import Mapping

from etcd_common.display import LineFormatter
from etcd_common.display.streams import echo


def start_log(variables: Mapping[str, object]) -> None:
    """Print the variables, which hold no secret, and log the library's requests from now on; once."""
    loggers = [logging.getLogger(name) for name in ("etcd_client", "etcd_ctl")]
    if any(logger.handlers for logger in loggers):
        return
    for name, value in variables.items():
        echo(f"{name}={value}", err=True)
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(LineFormatter("%(asctime)s %(message)s"))
    for logger in loggers:
        logger.addHandler(handler)
        logger.setLevel(logging.DEBUG)
