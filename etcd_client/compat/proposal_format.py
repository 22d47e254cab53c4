"""`etcd_client.proposal_format` is `etcd_client._tools.proposal_format`."""

import sys

from etcd_client._tools import proposal_format

sys.modules[__name__] = proposal_format
