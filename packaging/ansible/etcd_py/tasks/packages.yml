- name: Find the package manager
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", pkg_mgr]
  when: ansible_facts.pkg_mgr is undefined

- name: Add the repository
  ansible.builtin.copy:
    src: "{{ etcd_py_repository_file }}"
    dest: "{{ '/etc/apt/sources.list.d/' if etcd_py_package_manager == 'apt' else '/etc/yum.repos.d/' }}"
    mode: "0644"
  when: etcd_py_repository_file | length > 0
  register: _repository

- name: Install the packages with apt
  ansible.builtin.apt:
    name: "{{ _packages }}"
    state: "{{ etcd_py_package_state }}"
    update_cache: "{{ _repository is changed or etcd_py_package_state == 'latest' }}"
  when: etcd_py_package_manager == 'apt'

- name: Install the packages with dnf
  ansible.builtin.dnf:
    name: "{{ _packages }}"
    state: "{{ etcd_py_package_state }}"
  when: etcd_py_package_manager != 'apt'
