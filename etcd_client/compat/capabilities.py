"""`etcd_client.capabilities` is `etcd_client._tools.capabilities`."""

import sys

from etcd_client._tools import capabilities

sys.modules[__name__] = capabilities
