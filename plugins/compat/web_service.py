"""`etcd_agent_plugins.web_service` is `etcd_agent_plugins.common.web_service`."""

import sys

from etcd_agent_plugins.common import web_service

sys.modules[__name__] = web_service
