"""`etcd_agent_plugins.web_values` is `etcd_agent_plugins.common.web_values`."""

import sys

from etcd_agent_plugins.common import web_values

sys.modules[__name__] = web_values
