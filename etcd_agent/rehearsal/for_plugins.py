"""What the plugins of web servers need of this package. They import it as ``etcd_agent.rehearsing``."""

from etcd_agent.rehearsal.launch import check, variables_of
from etcd_agent.rehearsal.live import problems
from etcd_agent.rehearsal.sites import NO_ANSWER, SAMPLE, Listener, Match, Program, Request, Site, Sites

__all__ = [
    "NO_ANSWER",
    "SAMPLE",
    "Listener",
    "Match",
    "Program",
    "Request",
    "Site",
    "Sites",
    "check",
    "problems",
    "variables_of",
]
