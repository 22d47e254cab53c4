"""`etcd_agent_plugins.certificates` is `etcd_agent_plugins.common.certificates`."""

import sys

from etcd_agent_plugins.common import certificates

sys.modules[__name__] = certificates
