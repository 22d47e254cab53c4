# The command returns when the member has a leader again.
- name: Restart {{ member }}
  ansible.builtin.command: timeout 300 systemctl restart etcd-py
  any_errors_fatal: true
  when: member == inventory_hostname and _member_changes.stdout | default('') | length > 0
