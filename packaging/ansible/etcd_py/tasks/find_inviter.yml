# Also asks the members outside --limit. Enabling the timer is the last step of `setup` and `join`.
- name: Find the members that are set up
  ansible.builtin.command: systemctl is-enabled etcd-py-renew.timer
  delegate_to: "{{ item }}"
  loop: "{{ etcd_py_members }}"
  run_once: true
  ignore_unreachable: true
  check_mode: false
  changed_when: false
  failed_when: false
  register: _asked

- name: Refuse to start a second cluster
  ansible.builtin.fail:
    msg: no member that answers is set up, but some are unreachable; start them, or remove them from the inventory
  run_once: true
  when: not _joined and _asked.results | rejectattr('rc', 'defined') | list | length > 0
