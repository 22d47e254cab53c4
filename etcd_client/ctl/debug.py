"""`--debug`: the options and each request, on standard error."""

from __future__ import annotations

import logging
import sys
from collections.abc import Mapping

from etcd_client.display import LineFormatter
from etcd_client.display.streams import echo


def start_log(variables: Mapping[str, object]) -> None:
    """Print the variables, which hold no secret, and log the library's requests from now on; once."""
    logger = logging.getLogger("etcd_client")
    if logger.handlers:
        return
    for name, value in variables.items():
        echo(f"{name}={value}", err=True)
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(LineFormatter("%(asctime)s %(message)s"))
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)
