"""`etcd_client.secret_places` is `etcd_client._tools.secret_places`."""

import sys

from etcd_client._tools import secret_places

sys.modules[__name__] = secret_places
