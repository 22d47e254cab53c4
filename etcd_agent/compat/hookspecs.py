"""`etcd_agent.hookspecs` is `etcd_agent.hooks.specs`."""

import sys

from etcd_agent.hooks import specs

sys.modules[__name__] = specs
