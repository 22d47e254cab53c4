# Values that the tasks derive from the variables of defaults/main.yml.
_is_member: "{{ inventory_hostname in etcd_py_members }}"
_is_agent: "{{ inventory_hostname in etcd_py_agents }}"
_packages: "{{ (['etcd-py'] if _is_member else []) + (['etcd-py-agent'] if _is_agent else []) }}"

# {host: address} of all members and agents, also of those outside --limit. It is slow for a large inventory, and Jinja
# evaluates each variable that a template names. So what agents use gets it only through a lookup.
_addresses: >-
  {%- set found = {} -%}
  {%- for host in etcd_py_members + etcd_py_agents -%}
  {%- set given = hostvars[host] -%}
  {%- set _ = found.update({host: given.etcd_py_address | default(given.ansible_host | default(host))}) -%}
  {%- endfor -%}
  {{ found }}
_member_addresses: >-
  {%- set found = [] -%}
  {%- for host in etcd_py_members -%}
  {%- set _ = found.append(hostvars[host].etcd_py_address | default(hostvars[host].ansible_host | default(host))) -%}
  {%- endfor -%}
  {{ found }}
# Through hostvars, because a delegated task has the ansible_host of another host.
_address: >-
  {{ hostvars[inventory_hostname].etcd_py_address
     | default(hostvars[inventory_hostname].ansible_host | default(inventory_hostname)) }}

# With etcd_py_setup: the members that are set up, and the one that invites.
_joined: >-
  {{ _asked.results | default([]) | selectattr('rc', 'defined') | rejectattr('rc') | map(attribute='item') | list }}
_inviter: "{{ (_joined + etcd_py_members) | first }}"

# With etcd_py_setup: whether the agent has joined, and whether it has to join again, in another group.
_has_login: "{{ _installed.files | selectattr('path', 'search', '/agent.login/ca.crt$') | list | length > 0 }}"
_moving: /etc/etcd-py-agent/agent.login/changes-its-group
_is_moving: "{{ _noted.stat.exists | default(false) }}"

# The metrics have no TLS, so they are on loopback until some host may read them.
_metrics_address: "{{ '0.0.0.0' if etcd_py_metrics_sources else '127.0.0.1' }}"

# What the firewall lets in, and from where.
_openings:
  service name="etcd-server": "{{ _member_addresses if _is_member else [] }}"
  service name="etcd-client": >-
    {{ lookup('vars', '_addresses').values() | list + etcd_py_client_sources if _is_member else [] }}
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
_ports: "{{ (['2379/tcp', '2380/tcp', '2381/tcp'] if _is_member else []) + (['9480/tcp'] if _is_agent else []) }}"
_services: "{{ ['etcd-client', 'etcd-server'] if _is_member else [] }}"

# Sets $zone to the option for the zone of the interface that has `address`; to nothing for the default zone.
_find_zone: >-
  interface=$(ip -oneline address show to {{ address | quote }} | cut -d ' ' -f 2);
  zone=--zone=$(firewall-cmd --get-zone-of-interface="$interface" 2>/dev/null) || zone=

# Prints the files of `watched` that have changed since `unit` was started. Unlike a handler, it also finds the changes
# of a run that was interrupted. systemd shows whole seconds.
_changed_since_start: >-
  started=$(TZ=UTC systemctl show --property ExecMainStartTimestamp --value {{ unit }}) &&
  find {{ watched }} -newerct "$started + 1 second"
