"""`etcd_agent_plugins.service` is `etcd_agent_plugins.common.service`."""

import sys

from etcd_agent_plugins.common import service

sys.modules[__name__] = service
