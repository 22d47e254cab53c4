# Changes the running and the permanent rules separately, because a reload would drop the temporary rules of others.
- name: Read the rules of firewalld
  vars:
    address: "{{ _address }}"
  ansible.builtin.shell: |
    systemctl --quiet is-active firewalld || exit 252
    {{ _find_zone }}
    firewall-cmd {{ item }} $zone --list-all
  loop: ["", --permanent]
  register: _listed
  check_mode: false
  changed_when: false
  failed_when: _listed.rc not in [0, 252]

- name: Report a host without firewalld
  ansible.builtin.debug:
    msg: firewalld does not run here, so no port was opened or closed
  when: _listed.results[0].rc != 0

# On a member, each use of these variables walks the whole inventory, and the next task has many.
- name: Find the rules that this host needs
  ansible.builtin.set_fact:
    _wanted_rules: "{{ _rules }}"
    _own_rule_pattern: "{{ _rule_pattern }}"

# firewall-cmd makes one kind of change in a call. The first word of its listing is the zone.
- name: Open the ports to their sources, and close them to all others
  vars:
    lines: "{{ item.0.stdout_lines | map('trim') | list }}"
    present: "{{ lines | select('match', _own_rule_pattern) | list }}"
    open_to_all: "{{ (lines | select('match', '(services|ports):') | join(' ')).split() }}"
    changes:
      add-rich-rule: "{{ _wanted_rules | difference(present) }}"
      remove-rich-rule: "{{ present | difference(_wanted_rules) }}"
      remove-port: "{{ _ports | intersect(open_to_all) }}"
      remove-service: "{{ _services | intersect(open_to_all) }}"
    options: "{{ changes[item.1] | map('regex_replace', '^', '--' ~ item.1 ~ '=') | list }}"
  ansible.builtin.command:
    argv: "{{ ['firewall-cmd', '--zone=' ~ item.0.stdout.split()[0]] + item.0.item.split() + options }}"
  loop: "{{ _listed.results | product(['add-rich-rule', 'remove-rich-rule', 'remove-port', 'remove-service']) | list }}"
  loop_control:
    label: "{{ item.1 }} {{ item.0.item }}"
  when:
    - item.0.rc == 0
    - options | length > 0

- name: Admit this host at the members outside --limit
  vars:
    address: "{{ _member_addresses[etcd_py_members.index(item)] }}"
  ansible.builtin.shell: |
    systemctl --quiet is-active firewalld || exit 0
    {{ _find_zone }}
    for service in etcd-client {{ 'etcd-server' if _is_member else '' }}; do
      rule="rule family=ipv4 source address={{ _address }} service name=$service accept"
      for lasting in --permanent ""; do
        firewall-cmd --quiet $lasting $zone --query-rich-rule="$rule" ||
          firewall-cmd $lasting $zone --add-rich-rule="$rule" || exit
      done
    done
  delegate_to: "{{ item }}"
  loop: "{{ etcd_py_members | reject('in', ansible_play_hosts_all) | list }}"
  when: hostvars[item].etcd_py_firewall | default(true) | bool
  ignore_unreachable: true
  register: _admitted
  changed_when: _admitted.stdout | default('') | length > 0
