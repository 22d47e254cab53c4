"""`etcd_agent.workers` is `etcd_agent.process.workers`."""

import sys

from etcd_agent.process import workers

sys.modules[__name__] = workers
