"""`etcd_agent_plugins.resolver` is `etcd_agent_plugins.common.resolver`."""

import sys

from etcd_agent_plugins.common import resolver

sys.modules[__name__] = resolver
