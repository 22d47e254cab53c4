# A host that fails ends the run for all, so that a wrong setting stops at most one member.
- name: Install and configure etcd-py
  when: _is_member or _is_agent
  any_errors_fatal: true
  block:
    - name: Check the inventory
      ansible.builtin.assert:
        that:
          - etcd_py_members | length > 0
          - _addresses.values() | reject('match', '\\d+(\\.\\d+){3}$') | list == []
        fail_msg: >-
          expected hosts in the group etcd_py_members, and an IPv4 address in etcd_py_address or ansible_host of each
          host; found {{ _addresses }}
        quiet: true
      run_once: true

    - ansible.builtin.import_tasks: packages.yml
    - ansible.builtin.import_tasks: certificates.yml
    - ansible.builtin.import_tasks: firewall.yml
      when: etcd_py_firewall | bool
    - ansible.builtin.import_tasks: member.yml
      when: _is_member
    - ansible.builtin.import_tasks: agent.yml
      when: _is_agent
