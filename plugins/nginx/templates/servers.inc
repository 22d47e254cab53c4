{% set rows = nginx_servers(upstream) %}
# Written by etcd-py-agent; changes made here are overwritten.
# The servers of {{ upstream }}
{% include "nginx:rows.inc" %}
