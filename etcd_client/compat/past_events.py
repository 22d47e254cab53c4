"""`etcd_client.past_events` is `etcd_client._tools.past_events`."""

import sys

from etcd_client._tools import past_events

sys.modules[__name__] = past_events
