"""Changes of upstreams and sites of a running nginx."""

from tests.ordinary.model import Change
from tests.ordinary.setups import ADOPTED_NGINX, NGINX, in_a_group, without_compare

APP, WEB = "/upstreams/app", "/servers/web"
PLAIN = without_compare(NGINX)

# fmt: off
CHANGES = (
    Change(NGINX, "add a server", {f"{APP}/servers/c": "<web3>"}),
    Change(PLAIN, "add a server before it has started", {f"{APP}/servers/c": "127.0.0.1:<port2>"}),
    Change(NGINX, "add a backup server", {f"{APP}/servers/c": {"address": "<web3>", "backup": True}}),
    Change(NGINX, "replace all servers", {f"{APP}/servers/a": "<web3>", f"{APP}/servers/b": "<web3>"}),
    Change(NGINX, "change a weight", {f"{APP}/servers/a": {"address": "<web1>", "weight": 5}}),
    Change(NGINX, "mark a server as down", {f"{APP}/servers/a": {"address": "<web1>", "down": True}}),
    Change(NGINX, "balance by connections", {f"{APP}/method": "least_conn", f"{APP}/keepalive": "16"}),
    Change(NGINX, "add an upstream with its location",
           {"/upstreams/api/servers/a": "<web3>",
            f"{WEB}/locations/api": {"path": "/api", "upstream": "api"}}),
    Change(NGINX, "move a site to another port", {f"{WEB}/listen": "127.0.0.1:<port2>"}),
    Change(NGINX, "show a maintenance page",
           {f"{WEB}/locations/root": {"path": "/", "return": 503, "text": "back soon"}}),
    Change(NGINX, "admit only the office", {f"{WEB}/allow": "127.0.5.0/24"}),
    Change(NGINX, "limit the rate", {"/limits/clients": {"rate": "10r/s"}, f"{WEB}/limits": "clients"}),
    Change(ADOPTED_NGINX, "add a server after adopt", {f"{APP}/servers/3": "<web3>"}),
    Change(in_a_group(ADOPTED_NGINX), "replace a server after adopt, in a group",
           {f"{APP}/servers/1": "<web3>"}),
)
