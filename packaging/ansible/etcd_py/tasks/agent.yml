- ansible.builtin.import_tasks: copy_certificates.yml
  when: not etcd_py_setup | bool
  vars:
    folder: /etc/etcd-py-agent/tls
    owner: root
    files: [ca.crt, "{{ inventory_hostname }}/agent.key", "{{ inventory_hostname }}/agent.crt"]

- ansible.builtin.import_tasks: agent_login.yml
  when: etcd_py_setup | bool

- name: Let the group read its keys
  ansible.builtin.command:
    argv: >-
      {{ ['etcd-pyctl', '--profile=member', '--command-timeout=30s', 'grant', etcd_py_agent_group]
         + etcd_py_agent_read | map('regex_replace', '^', '--read=') | list }}
  delegate_to: "{{ _inviter }}"
  register: _granted
  changed_when: _granted.stdout | length > 0
  when: etcd_py_setup | bool and etcd_py_agent_read | length > 0

- name: Copy the resources and templates of the agent
  ansible.builtin.copy:
    src: "{{ etcd_py_agent_files }}/"
    dest: /etc/etcd-py-agent/
    mode: "0640"
    directory_mode: "0750"
  when: etcd_py_agent_files | length > 0

- name: Write the settings of the agent
  ansible.builtin.template:
    src: agent.toml.j2
    dest: /etc/etcd-py-agent/agent.toml
    mode: "0640"

# The agent reads these files when it needs them, so the restart below leaves them out.
- name: Give the agent its private keys
  ansible.builtin.command:
    argv: [etcd-py-agent, secret, add]
    stdin: "{{ lookup('ansible.builtin.file', item) }}"
  loop: "{{ etcd_py_agent_private_keys }}"
  register: _added_keys
  changed_when: "'Added' in _added_keys.stdout"
  no_log: true

- name: Permit the agent to write to further directories
  when: etcd_py_agent_writable | length > 0
  block:
    # The unit can only be allowed to write a directory that exists.
    - name: Create the directories
      ansible.builtin.command:
        argv: [mkdir, -p, "{{ item }}"]
        creates: "{{ item }}"
      loop: "{{ etcd_py_agent_writable | select('match', '/') | list }}"
    - name: Create the folder of the drop-in
      ansible.builtin.file:
        path: /etc/systemd/system/etcd-py-agent.service.d
        state: directory
        mode: "0755"
    - name: Write the drop-in
      ansible.builtin.copy:
        content: "[Service]\nReadWritePaths={{ etcd_py_agent_writable | map('regex_replace', '^/', '-/') | map('quote') | join(' ') }}\n"
        dest: /etc/systemd/system/etcd-py-agent.service.d/ansible.conf
        mode: "0644"

- name: Start the agent
  ansible.builtin.systemd:
    name: etcd-py-agent
    enabled: true
    state: started
    daemon_reload: "{{ etcd_py_agent_writable | length > 0 }}"

# An agent with a wrong configuration is not restarted, so it continues with its former one.
- name: Restart the agent after changes
  vars:
    unit: etcd-py-agent
    watched: >-
      /etc/etcd-py-agent {{ '/etc/systemd/system/etcd-py-agent.service.d' if etcd_py_agent_writable else '' }}
      -name tls -prune -o -name agent.keys -prune -o -type f
  ansible.builtin.shell: |
    set -e
    changes=$({{ _changed_since_start }} -print)
    [ -n "$changes" ] || exit 0
    if [ -n "$(find /etc/etcd-py-agent/conf.d /etc/etcd-py-agent/services.d -name '[!.]*.toml' 2>/dev/null)" ]; then
      etcd-py-agent check-config
    else
      etcd-py-agent roles >/dev/null  # It only reads the settings; check-config also demands a resource.
    fi
    systemctl restart etcd-py-agent
    echo "$changes"
  register: _agent_changes
  changed_when: _agent_changes.stdout | length > 0
