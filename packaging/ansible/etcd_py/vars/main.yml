# Values that the tasks derive from the variables of defaults/main.yml.
_is_member: "{{ inventory_hostname in etcd_py_members }}"
_is_agent: "{{ inventory_hostname in etcd_py_agents }}"
_packages: "{{ (['etcd-py'] if _is_member else []) + (['etcd-py-agent'] if _is_agent else []) }}"

# {host: address} of all members and agents, also of those outside --limit.
_addresses: >-
  {%- set found = {} -%}
  {%- for host in etcd_py_members + etcd_py_agents -%}
  {%- set given = hostvars[host] -%}
  {%- set _ = found.update({host: given.etcd_py_address | default(given.ansible_host | default(host))}) -%}
  {%- endfor -%}
  {{ found }}
_member_addresses: "{{ etcd_py_members | map('extract', _addresses) | list }}"

# The metrics have no TLS, so they are on loopback until some host may read them.
_metrics_address: "{{ '0.0.0.0' if etcd_py_metrics_sources else '127.0.0.1' }}"

# What the firewall lets in, and from where.
_openings:
  service name="etcd-server": "{{ _member_addresses if _is_member else [] }}"
  service name="etcd-client": "{{ _addresses.values() | list + etcd_py_client_sources if _is_member else [] }}"
  port port="2381" protocol="tcp": "{{ etcd_py_metrics_sources if _is_member else [] }}"
  port port="9480" protocol="tcp": "{{ etcd_py_metrics_sources if _is_agent else [] }}"
_rules: >-
  {%- set found = [] -%}
  {%- for what, sources in _openings.items() -%}
  {%- for source in sources | unique -%}
  {%- set _ = found.append('rule family="ipv4" source address="%s" %s accept' % (source, what)) -%}
  {%- endfor -%}
  {%- endfor -%}
  {{ found }}
_rule_pattern: 'rule family="ipv4" source address="[^"]+" ({{ _openings | join("|") }}) accept$'

# Prints the files of `watched` that have changed since `unit` was started. Unlike a handler, it also finds the changes
# of a run that was interrupted. systemd shows whole seconds.
_changed_since_start: >-
  started=$(TZ=UTC systemctl show --property ExecMainStartTimestamp --value {{ unit }}) &&
  find {{ watched }} -newerct "$started + 1 second"
