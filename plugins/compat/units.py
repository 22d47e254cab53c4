"""`etcd_agent_plugins.units` is `etcd_agent_plugins.common.units`."""

import sys

from etcd_agent_plugins.common import units

sys.modules[__name__] = units
