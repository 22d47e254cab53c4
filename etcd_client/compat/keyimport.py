"""`etcd_client.keyimport` is `etcd_client._tools.keyimport`."""

import sys

from etcd_client._tools import keyimport

sys.modules[__name__] = keyimport
