- ansible.builtin.import_tasks: copy_certificates.yml
  when: not etcd_py_setup | bool
  vars:
    folder: /etc/etcd-py/tls
    owner: etcd-py
    files:
      - ca.crt
      - ca.crl
      - peer-ca.crt
      - peer-ca.crl
      - "{{ inventory_hostname }}/server.key"
      - "{{ inventory_hostname }}/server.crt"
      - "{{ inventory_hostname }}/peer.key"
      - "{{ inventory_hostname }}/peer.crt"

# The package sets these two in a new installation only, and the role replaces the package's file.
- name: Look whether the member keeps 30 days of history
  ansible.builtin.command: grep -qxF 'ETCD_AUTO_COMPACTION_RETENTION="720h"' /etc/etcd-py/etcd-py.conf
  register: _packaged_retention
  changed_when: false
  failed_when: false
  check_mode: false

- name: Look whether the member compacts near its quota
  ansible.builtin.command: grep -qxF 'ETCD_COMPACT_NEAR_QUOTA="true"' /etc/etcd-py/etcd-py.conf
  register: _packaged_early_compaction
  changed_when: false
  failed_when: false
  check_mode: false

- name: Write the settings of the member
  ansible.builtin.template:
    src: etcd-py.conf.j2
    dest: /etc/etcd-py/etcd-py.conf
    owner: root
    group: etcd-py
    mode: "0640"
    validate: sh -c 'set -a; . "$0"; etcd-py check-config' %s
  any_errors_fatal: true

- name: Set up the first member
  ansible.builtin.command:
    argv: [etcd-py, setup, --yes, --no-firewall, "--name={{ inventory_hostname }}", "--address={{ _address }}"]
  any_errors_fatal: true
  when: etcd_py_setup | bool and not _joined and inventory_hostname == _inviter

- name: Add the new members, one after the other
  ansible.builtin.include_tasks: join.yml
  vars:
    program: etcd-py
    words: [member, "{{ inventory_hostname }}={{ _address }}"]
  loop: "{{ etcd_py_members | reject('in', _joined + [_inviter]) | list if etcd_py_setup | bool else [] }}"
  loop_control:
    loop_var: member
  when: member == inventory_hostname

# A new member is ready only when a majority runs, so all are started before any is waited for.
- name: Start the member
  ansible.builtin.systemd:
    name: etcd-py
    enabled: true
    state: started
    no_block: true

- name: Wait until the member is ready, and look for changes since its start
  vars:
    unit: etcd-py
    watched: /etc/etcd-py/etcd-py.conf /usr/bin/etcd-py
  ansible.builtin.shell: timeout 300 systemctl start etcd-py && {{ _changed_since_start }}
  register: _member_changes
  changed_when: false

- name: Restart the changed members, one after the other
  ansible.builtin.include_tasks: restart_member.yml
  loop: "{{ etcd_py_members }}"
  loop_control:
    loop_var: member
