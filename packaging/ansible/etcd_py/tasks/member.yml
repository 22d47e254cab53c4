- ansible.builtin.import_tasks: copy_certificates.yml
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

# The package sets it in a new installation only, and the next task replaces the package's file.
- name: Look whether the member keeps 30 days of history
  ansible.builtin.command: grep -qxF 'ETCD_AUTO_COMPACTION_RETENTION="720h"' /etc/etcd-py/etcd-py.conf
  register: _packaged_retention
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
