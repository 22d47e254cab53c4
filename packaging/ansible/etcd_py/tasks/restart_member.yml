- name: Restart a member if the quorum does not need it
  when: member == inventory_hostname and _member_changes.stdout | default('') | length > 0
  any_errors_fatal: true
  block:
    # Also those outside --limit. Unlike /health, /readyz ignores NOSPACE, which a restart may be meant to cure.
    - name: Check that all other members are ready, before restarting {{ member }}
      vars:
        folder: /etc/etcd-py/{{ 'certificates' if etcd_py_setup | bool else 'tls' }}
      ansible.builtin.uri:
        url: https://{{ item }}:2379/readyz
        ca_path: "{{ folder }}/ca.crt"
        client_cert: "{{ folder }}/server.crt"
        client_key: "{{ folder }}/server.key"
        use_proxy: false
        timeout: 10
      loop: "{{ _member_addresses | difference([_address]) }}"
      register: _ready
      until: _ready is succeeded
      retries: 2
      delay: 2

    # The command returns when the member has a leader again.
    - name: Restart {{ member }}
      ansible.builtin.command: timeout 300 systemctl restart etcd-py
