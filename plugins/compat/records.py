"""`etcd_agent_plugins.records` is `etcd_agent_plugins.common.records`."""

import sys

from etcd_agent_plugins.common import records

sys.modules[__name__] = records
