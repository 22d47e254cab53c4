"""`etcd_agent_plugins.versions` is `etcd_agent_plugins.common.versions`."""

import sys

from etcd_agent_plugins.common import versions

sys.modules[__name__] = versions
