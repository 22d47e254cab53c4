galaxy_info:
  author: etcd-py
  description: Members and agents of etcd-py, with TLS and firewalld
  license: Apache-2.0
  min_ansible_version: "2.14"
dependencies: []
