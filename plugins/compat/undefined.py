"""`etcd_agent_plugins.undefined` is `etcd_agent_plugins.common.undefined`."""

import sys

from etcd_agent_plugins.common import undefined

sys.modules[__name__] = undefined
