- name: List the installed certificates
  ansible.builtin.find:
    paths: "{{ _packages | map('regex_replace', '^', '/etc/') | list }}"
    patterns: ["*.crt", "*.key", "*.crl"]
    recurse: true
    get_checksum: true
  register: _installed

- name: Refuse to replace the CAs of a cluster
  ansible.builtin.fail:
    msg: >-
      {{ etcd_py_pki_dir }}/ca.key is missing, but this host has certificates: expected etcd_py_pki_dir to be the folder
      that they came from
  any_errors_fatal: true
  when:
    - _installed.files | selectattr('path', 'search', '/tls/ca.crt$') | list | length > 0
    - (etcd_py_pki_dir ~ '/ca.key') is not file

- name: Refuse to change how a cluster is secured
  vars:
    of_the_other_way: "{{ '/tls/ca.crt$' if etcd_py_setup | bool else '/(ca/peer-|agent.login/)ca.crt$' }}"
  ansible.builtin.fail:
    msg: "this host was installed the other way: expected etcd_py_setup to be {{ not etcd_py_setup | bool }}"
  any_errors_fatal: true
  when: _installed.files | selectattr('path', 'search', of_the_other_way) | list | length > 0

- name: Create and renew the certificates on the control machine
  ansible.builtin.command:
    argv:
      - "{{ role_path }}/files/certificates.sh"
      - "{{ etcd_py_pki_dir }}"
      - "{{ etcd_py_renew_within_days }}"
      - "{{ etcd_py_members | zip(_member_addresses) | map('join', '=') | join(' ') }}"
      - "{{ etcd_py_agents | join(' ') }}"
  delegate_to: localhost
  become: false
  run_once: true
  register: _issued
  changed_when: _issued.stdout == 'changed'
  when: not etcd_py_setup | bool
