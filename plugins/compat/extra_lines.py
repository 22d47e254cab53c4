"""`etcd_agent_plugins.extra_lines` is `etcd_agent_plugins.common.extra_lines`."""

import sys

from etcd_agent_plugins.common import extra_lines

sys.modules[__name__] = extra_lines
