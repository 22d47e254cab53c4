"""Changes of resources without a plugin, as the manual prints them."""

from dataclasses import replace

from tests.ordinary.model import Change, Setup
from tests.ordinary.setups import CHECKED_POOL, OWN_TEMPLATE, in_a_group

CACHE = Setup(
    "/cache",
    {"/peers/a": "<web1>"},
    resource="""
[resource]
prefix = "/cache"
keys   = ["/"]
[[template]]
src  = "cache.conf.j2"
dest = "<files>/cache.conf"
[check]
cmd = ["grep", "-q", "^memory [0-9]", "{{src}}"]
[probe]
[reload]
unit   = "cache.service"
action = "restart"
[health]
http = "http://<web1>/health"
""",
    files={
        "templates/cache.conf.j2": """\
memory {{ getv("/megabytes", "64") }}
{% for address in getvs("/peers/*") %}
peer {{ address }}
{% endfor %}
"""
    },
)
CONFD = Setup(
    "/myapp",
    {"/url": "db1.example"},
    resource="""
[template]
prefix     = "/myapp"
keys       = ["/url"]
src        = "myapp.conf.j2"
dest       = "<files>/myapp.conf"
mode       = "0640"
check_cmd  = "test -s {{.src}}"
reload_cmd = "systemctl reload myapp.service"
""",
    files={"templates/myapp.conf.j2": 'url = {{ getv("/url") }}\n'},
)
LAYERS = Setup(
    "/shop",
    {"/default/rate": "10"},
    resource="""
[resource]
prefix = "/shop"
layers = ["/default", "/env/%{env}", "/host/%H"]
[[template]]
contents = "rate = {{ getv('/rate') }}"
dest     = "<files>/rate.conf"
""",
)
TRIGGERED = replace(OWN_TEMPLATE, settings={"resource.trigger": "/version"})
IN_PLACE = replace(OWN_TEMPLATE, settings={"template.0.in_place": True})
RESTARTED = replace(CACHE, settings={"reload": {"cmd": "systemctl restart cache.service"}})

# fmt: off
CHANGES = (
    Change(OWN_TEMPLATE, "change a port", {"/port": "9090"}),
    Change(OWN_TEMPLATE, "add 200 servers", {f"/servers/n{n}": f"127.0.2.{n}:80" for n in range(1, 201)}),
    Change(IN_PLACE, "change a file in place", {"/port": "9090"}),
    Change(TRIGGERED, "write the trigger last", {"/port": "9090", "/version": "2"}, before={"/version": "1"}),
    Change(CACHE, "override a default, with check and health", {"/megabytes": "128"}),
    Change(RESTARTED, "add a peer, with a command that restarts", {"/peers/b": "<web2>"}),
    Change(CONFD, "change a resource of confd", {"/url": "db2.example"}),
    Change(LAYERS, "override a value for one environment", {"/env/production/rate": "50"}),
    Change(LAYERS, "override a value for one host", {"/host/lb1/rate": "5"}),
    Change(CHECKED_POOL, "pass the health check", {"/pool": "20"}),
    Change(CHECKED_POOL, "fail the health check", {"/pool": "many"}, fails=True),
    Change(in_a_group(CHECKED_POOL), "fail the health check in a group", {"/pool": "many"}, fails=True),
)
