# Connects Grafana to a Prometheus on its own host: copy this file to /etc/grafana/provisioning/datasources/etcd-py.yml.
apiVersion: 1
datasources:
  - name: Prometheus of etcd-py
    type: prometheus
    access: proxy
    url: http://localhost:9090
