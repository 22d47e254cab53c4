"""`etcd_agent.values` is now `etcd_agent.model.settings` and `etcd_agent.model.results`."""

from etcd_agent.model.results import *  # noqa: F403
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.settings import *  # noqa: F403

Outcome = PassOutcome
