# The variables of the role. docs/how-to/ansible.md has a playbook.

# Lists of hosts. Each member and agent is named after its host in the inventory. Its IPv4 address in the cluster
# is `ansible_host`, unless the inventory sets `etcd_py_address` for it.
etcd_py_members: "{{ groups['etcd_py_members'] | default([]) }}"
etcd_py_agents: "{{ groups['etcd_py_agents'] | default([]) }}"

# The file etcd-py.repo or etcd-py.sources, on the control machine. If it is empty, the hosts must have the
# package repository already.
etcd_py_repository_file: ""
# apt or dnf.
etcd_py_package_manager: "{{ ansible_facts.pkg_mgr }}"
# `latest` upgrades the packages.
etcd_py_package_state: present

# true: the cluster has users and backups, and renews its own certificates. false: it has only TLS, so each agent may
# read and write all keys. It cannot be changed later, so the default is false if etcd_py_pki_dir has a CA already.
etcd_py_setup: "{{ (etcd_py_pki_dir ~ '/ca.key') is not file }}"
# With etcd_py_setup: the agent's group. A host whose group has changed is revoked and invited again. If
# etcd_py_agent_settings has a table [rollout], name the group there too.
etcd_py_agent_group: default
# With etcd_py_setup: the prefixes that this group may read. A prefix that you remove stays permitted.
etcd_py_agent_read: []

# If etcd_py_setup is false: the folder of the CAs and certificates, as an absolute path. The role refuses to run if
# hosts have certificates and this folder is missing.
etcd_py_pki_dir: "{{ playbook_dir }}/pki"
# A run renews the certificates in it that expire within this time. Nothing is restarted for that.
etcd_py_renew_within_days: 30

# false leaves firewalld as it is. Otherwise the role changes the zone of the host's address, where firewalld
# runs. With --limit, it also opens the other members' firewalls to the hosts of the run.
etcd_py_firewall: true
# Addresses and networks that may reach port 2379, in addition to members and agents.
etcd_py_client_sources: []
# Addresses and networks that may read the metrics at ports 2381 and 9480. With none, these ports listen on
# loopback only.
etcd_py_metrics_sources: []

# Flags of the members, such as {quota-backend-bytes: 4294967296}. New members keep 30 days of history, unless
# you set auto-compaction-retention.
etcd_py_settings: {}

# The labels of the host, such as {role: web}.
etcd_py_agent_labels: {}
# Further text for agent.toml. The role writes nodes, the certificates, log_format, [host], [http] and [report].
etcd_py_agent_settings: ""
# A folder with conf.d, templates and services.d. A file that you remove from it stays on the hosts.
etcd_py_agent_files: ""
# Key files of `etcd-pyctl secret keygen`, which may be in a vault. A key that you remove stays on the hosts.
etcd_py_agent_private_keys: []
# Directories to which the agent may write, in addition to those of its unit. Missing ones are created.
etcd_py_agent_writable: []
