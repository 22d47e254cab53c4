"""`etcd_agent_plugins.directives` is `etcd_agent_plugins.common.directives`."""

import sys

from etcd_agent_plugins.common import directives

sys.modules[__name__] = directives
