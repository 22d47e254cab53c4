# The permissions of a host are those of its group, so one that changes its group is revoked and invited again.
- name: Look up the groups of the agent's user
  ansible.builtin.command:
    argv: [etcd-pyctl, --profile=member, --command-timeout=30s, -w, json, user, get, "agent-{{ inventory_hostname }}"]
  delegate_to: "{{ _inviter }}"
  register: _user
  check_mode: false
  changed_when: false
  failed_when: false
  when: _has_login

# The note tells the next run that this one was interrupted. A host that a person has revoked has none, and stays out.
- name: Note that the agent changes its group
  vars:
    groups_of_user: "{{ (_user.stdout | from_json).roles | default([]) | select('match', 'group-') | list }}"
    as_setting: (?m)^\s*group\s*=\s*["']{{ etcd_py_agent_group | regex_escape }}["']
  ansible.builtin.copy:
    content: ""
    dest: "{{ _moving }}"
    mode: "0600"
  when:
    - _user.rc | default(1) == 0
    - groups_of_user | length > 0 and ('group-' ~ etcd_py_agent_group) not in groups_of_user
    # A table [rollout] of the administrator decides which group the agent is in.
    - "'[rollout]' not in etcd_py_agent_settings or etcd_py_agent_settings is search(as_setting)"

- name: Look for that note
  ansible.builtin.stat:
    path: "{{ _moving }}"
  register: _noted
  when: _has_login

- name: Revoke the agent that changes its group
  ansible.builtin.command:
    argv: [etcd-pyctl, --profile=member, --command-timeout=30s, revoke, agent, "{{ inventory_hostname }}"]
  delegate_to: "{{ _inviter }}"
  when: _is_moving and _user.rc == 0

- name: Give the agent its login
  ansible.builtin.include_tasks: join.yml
  vars:
    program: etcd-py-agent
    words: >-
      {{ ['agent', inventory_hostname, '--group=' ~ etcd_py_agent_group]
         + etcd_py_agent_read | map('regex_replace', '^', '--read=') | list }}
  when: not _has_login or _is_moving

- name: Remove the note
  ansible.builtin.file:
    path: "{{ _moving }}"
    state: absent
  when: _is_moving
