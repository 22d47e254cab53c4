"""`etcd_agent_plugins.registered` is `etcd_agent_plugins.common.registered`."""

import sys

from etcd_agent_plugins.common import registered

sys.modules[__name__] = registered
