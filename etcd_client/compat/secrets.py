"""`etcd_client.secrets` is `etcd_client._tools.secrets`."""

import sys

from etcd_client._tools import secrets

sys.modules[__name__] = secrets
