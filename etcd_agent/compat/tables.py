"""`etcd_agent.tables` is `etcd_agent.config.toml_table`."""

import sys

from etcd_agent.config import toml_table

sys.modules[__name__] = toml_table
