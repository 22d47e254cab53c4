# docs/how-to/ansible.md explains each variable.
etcd_py_members: "{{ groups['etcd_py_members'] | default([]) }}"
etcd_py_agents: "{{ groups['etcd_py_agents'] | default([]) }}"

etcd_py_repository_file: ""
etcd_py_package_manager: "{{ ansible_facts.pkg_mgr }}"
etcd_py_package_state: present

etcd_py_setup: false
etcd_py_agent_group: default
etcd_py_agent_read: []

etcd_py_pki_dir: "{{ playbook_dir }}/pki"
etcd_py_renew_within_days: 30

etcd_py_firewall: true
etcd_py_client_sources: []
etcd_py_metrics_sources: []

etcd_py_settings: {}

etcd_py_agent_labels: {}
etcd_py_agent_settings: ""
etcd_py_agent_files: ""
etcd_py_agent_writable: []
