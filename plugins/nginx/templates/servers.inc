{% set rows = nginx_servers(upstream) %}
# Written by etcd-py-agent; changes made here are overwritten.
{% include "nginx:rows.inc" %}
