# Copies `files` of etcd_py_pki_dir to `folder`, for `owner`. Members and agents read changed files without a restart.
- name: Create {{ folder }}
  ansible.builtin.file:
    path: "{{ folder }}"
    state: directory
    owner: "{{ owner }}"
    mode: "0700"

- name: Copy the certificates to {{ folder }}
  vars:
    source: "{{ etcd_py_pki_dir }}/{{ item }}"
    target: "{{ folder }}/{{ item | basename }}"
  ansible.builtin.copy:
    src: "{{ source }}"
    dest: "{{ target }}"
    owner: "{{ owner }}"
    mode: "0600"
  loop: "{{ files }}"
  diff: false
  # One list of checksums saves two calls for each file that is up to date.
  when: >-
    [target, lookup('file', source, rstrip=false) | hash('sha1'), owner, '0600'] not in
    _installed.files | map(attribute='path') | zip(
      _installed.files | map(attribute='checksum'),
      _installed.files | map(attribute='pw_name'),
      _installed.files | map(attribute='mode')) | map('list') | list
