# Changes the running and the permanent rules separately, because a reload would drop the temporary rules of others.
- name: Read the rules of firewalld
  ansible.builtin.command: firewall-cmd {{ item }} --list-rich-rules
  loop: ["", --permanent]
  register: _listed
  check_mode: false
  changed_when: false
  # 2: it is not installed. 252: it does not run.
  failed_when: _listed.rc not in [0, 2, 252]

- name: Report a host without firewalld
  ansible.builtin.debug:
    msg: firewalld does not run here, so no port was opened or closed
  when: _listed.results[0].rc != 0

# firewall-cmd cannot add and remove in one call.
- name: Open the ports to their sources, and close them to former ones
  vars:
    present: "{{ item.0.stdout_lines | select('match', _rule_pattern) | list }}"
    rules: "{{ _rules | difference(present) if item.1 == 'add' else present | difference(_rules) }}"
    options: "{{ rules | map('regex_replace', '^', '--' ~ item.1 ~ '-rich-rule=') | list }}"
  ansible.builtin.command:
    argv: "{{ ['firewall-cmd'] + item.0.item.split() + options }}"
  loop: "{{ _listed.results | product(['add', 'remove']) | list }}"
  loop_control:
    label: "{{ item.1 }} {{ item.0.item }}"
  when: item.0.rc == 0 and rules | length > 0
