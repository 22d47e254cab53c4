"""`etcd_agent.commands` is `etcd_agent.process.commands`."""

import sys

from etcd_agent.process import commands

sys.modules[__name__] = commands
