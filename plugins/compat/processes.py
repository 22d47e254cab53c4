"""`etcd_agent_plugins.processes` is `etcd_agent_plugins.common.processes`."""

import sys

from etcd_agent_plugins.common import processes

sys.modules[__name__] = processes
