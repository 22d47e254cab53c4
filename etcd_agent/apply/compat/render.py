"""`etcd_agent.apply.render` is `etcd_agent.render.renderer`, with which the tests of plugins render."""

import sys

from etcd_agent.render import renderer

sys.modules[__name__] = renderer
