# Loads the dashboards into Grafana: copy this file to /etc/grafana/provisioning/dashboards/etcd-py.yml.
apiVersion: 1
providers:
  - name: etcd-py
    folder: etcd-py
    type: file
    options:
      path: /usr/share/etcd-py/monitoring/dashboards
