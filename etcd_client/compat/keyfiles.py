"""`etcd_client.keyfiles` is `etcd_client._tools.keyfiles`."""

import sys

from etcd_client._tools import keyfiles

sys.modules[__name__] = keyfiles
