"""`etcd_agent_plugins.key_reader` is `etcd_agent_plugins.common.key_reader`."""

import sys

from etcd_agent_plugins.common import key_reader

sys.modules[__name__] = key_reader
