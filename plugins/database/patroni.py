"""`etcd_agent_plugins.database.patroni` is `etcd_agent_plugins.common.patroni`."""

import sys

from ..common import patroni

sys.modules[__name__] = patroni
