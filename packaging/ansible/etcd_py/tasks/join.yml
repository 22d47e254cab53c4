# Gives the output of `etcd-pyctl invite` with `words` to `program`. no_log hides the invitation, and also the errors.
- name: Invite the host
  ansible.builtin.command:
    argv: "{{ ['etcd-pyctl', '--profile=member', '--command-timeout=30s', 'invite'] + words }}"
  delegate_to: "{{ _inviter }}"
  register: _invitation
  failed_when: false
  no_log: true

- name: Join the cluster
  ansible.builtin.command:
    argv: ["{{ program }}", join, --no-firewall]
    stdin: "{{ _invitation.stdout }}"
  register: _join
  failed_when: false
  no_log: true
  when: not ansible_check_mode and _invitation.rc == 0

- name: Report why the host has not joined
  ansible.builtin.fail:
    msg: "{{ _invitation.stderr if _invitation.rc else _join.stderr }}"
  when: not ansible_check_mode and (_invitation.rc != 0 or _join.rc != 0)
