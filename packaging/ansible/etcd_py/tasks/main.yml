# Once for each host, because the conditions of all tasks would search the inventory again.
- name: Find the parts of this host
  ansible.builtin.set_fact:
    _is_member: "{{ inventory_hostname in etcd_py_members }}"
    _is_agent: "{{ inventory_hostname in etcd_py_agents }}"

# A host that fails or is off is left out. Only the tasks that protect the cluster end the run for all.
- name: Install and configure etcd-py
  when: _is_member or _is_agent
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
    - ansible.builtin.import_tasks: find_inviter.yml
      when: etcd_py_setup | bool
    - ansible.builtin.import_tasks: member.yml
      when: _is_member
    - ansible.builtin.import_tasks: agent.yml
      when: _is_agent
