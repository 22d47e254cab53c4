"""Changes of backends and frontends of a running HAProxy."""

from tests.ordinary.model import Change
from tests.ordinary.setups import HAPROXY, without_compare

APP, WEB = "/backends/app", "/frontends/web"
PLAIN = without_compare(HAPROXY)

# fmt: off
CHANGES = (
    Change(HAPROXY, "add a server", {f"{APP}/servers/c": "<web3>"}),
    Change(PLAIN, "add a server before it has started", {f"{APP}/servers/c": "127.0.0.1:<port2>"}),
    Change(HAPROXY, "change an address", {f"{APP}/servers/a": "<web3>"}),
    Change(HAPROXY, "change a weight", {f"{APP}/servers/a": {"address": "<web1>", "weight": 5}}),
    Change(HAPROXY, "take a server out", {f"{APP}/servers/a": {"address": "<web1>", "state": "maint"}}),
    Change(HAPROXY, "check by HTTP", {f"{APP}/check": "/health", f"{APP}/balance": "leastconn"}),
    Change(HAPROXY, "add a backend with its route",
           {"/backends/files/servers/a": "<web3>",
            f"{WEB}/routes/files": {"path": "/files/", "backend": "files"}}),
    Change(HAPROXY, "switch from blue to green", {f"{WEB}/backend": "green"},
           before={"/backends/green/servers/a": "<web3>"}),
    Change(PLAIN, "move a frontend to another port", {f"{WEB}/bind": "127.0.0.1:<port2>"}),
    Change(HAPROXY, "close a site for maintenance", {f"{WEB}/rules/closed": {"path": "/", "deny": 503}}),
)
