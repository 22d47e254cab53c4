"""`etcd_agent_plugins.envfile` is `etcd_agent_plugins.common.envfile`."""

import sys

from etcd_agent_plugins.common import envfile

sys.modules[__name__] = envfile
