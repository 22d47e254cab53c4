"""`etcd_agent.keyspace` is now `etcd_agent.store.keyspace`."""

from etcd_agent.store.keyspace import *  # noqa: F403
from etcd_agent.store.patterns import path_match as path_match
