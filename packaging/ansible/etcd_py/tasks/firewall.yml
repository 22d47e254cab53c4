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

- name: Open the ports to their sources, and close them to former ones
  vars:
    present: "{{ item.stdout_lines | select('match', _rule_pattern) | list }}"
    changes: >-
      {{ _rules | difference(present) | map('regex_replace', '^', '--add-rich-rule=') | list
      + present | difference(_rules) | map('regex_replace', '^', '--remove-rich-rule=') | list }}
  ansible.builtin.command:
    argv: "{{ ['firewall-cmd'] + item.item.split() + changes }}"
  loop: "{{ _listed.results }}"
  loop_control:
    label: "{{ item.item or 'running' }}"
  when: item.rc == 0 and changes | length > 0
