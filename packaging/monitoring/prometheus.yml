# A configuration of Prometheus for three hosts, each with a member and an agent. Replace the addresses.
# The alerts and dashboards need these names of jobs. The label `cluster` separates several clusters.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /usr/share/etcd-py/monitoring/rules/*.yml

scrape_configs:
  # ETCD_LISTEN_METRICS_URLS of each member
  - job_name: etcd-py
    static_configs:
      - targets: ["10.0.0.1:2381", "10.0.0.2:2381", "10.0.0.3:2381"]
        labels: {cluster: main}
  # [http] metrics_listen of each agent
  - job_name: etcd-py-agent
    static_configs:
      - targets: ["10.0.0.1:9480", "10.0.0.2:9480", "10.0.0.3:9480"]
        labels: {cluster: main}
