# Alerts for the members. docs/reference/doctor.md lists them; ../rule-tests/server.yml tests them.
groups:
  - name: etcd-py-server
    rules:
      - alert: EtcdPyMemberDown
        expr: up{job="etcd-py"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} does not answer."
          description: "Run `systemctl status etcd-py` there; check the firewall."
      - alert: EtcdPyNoQuorum
        expr: sum by (cluster) (up{job="etcd-py"}) <= count by (cluster) (up{job="etcd-py"}) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "At most half of the members answer."
          description: "Start the other members, or repair the network."
      - alert: EtcdPyNoLeader
        expr: etcd_server_has_leader{job="etcd-py"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.instance }} has no leader."
          description: "Check that it reaches a majority of the members on port 2380."
      - alert: EtcdPyFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job="etcd-py"}[15m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} has seen 4 or more leaders in 15 minutes."
          description: "Check disks, CPU and network; raise `--election-timeout`."
      - alert: EtcdPyMemberBehind
        expr: etcd_server_proposals_committed_total{job="etcd-py"} - etcd_server_proposals_applied_total{job="etcd-py"} > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} has more than 5000 entries to apply."
          description: "Check its disk and CPU."
      - alert: EtcdPyProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job="etcd-py"}[5m]) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Writes fail at member {{ $labels.instance }}."
          description: "Look for elections and a slow disk."
      - alert: EtcdPyRequestsFail
        expr: |-
          sum by (cluster, instance, job) (rate(grpc_server_handled_total{job="etcd-py", grpc_type="unary", grpc_code=~"Unknown|Internal|Unavailable|DataLoss|DeadlineExceeded|ResourceExhausted"}[5m]))
          / sum by (cluster, instance, job) (rate(grpc_server_handled_total{job="etcd-py", grpc_type="unary"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5 % of the requests fail at member {{ $labels.instance }}."
          description: "Read its log."
      - alert: EtcdPySlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-py"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncs of member {{ $labels.instance }} take more than 0.5 s."
          description: "Give the data directory a faster disk, or one of its own."
      - alert: EtcdPySlowNetwork
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-py"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Round trips from member {{ $labels.instance }} take more than 0.15 s."
          description: "Check the network and the load of both members."
      - alert: EtcdPyQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes{job="etcd-py"} / (etcd_server_quota_backend_bytes{job="etcd-py"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} uses more than 80 % of its quota."
          description: "Run `etcd-pyctl doctor`, which says how to make room."
      - alert: EtcdPyAlarm
        expr: etcd_debugging_server_alarms{job="etcd-py"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.instance }} reports an alarm; writes are refused."
          description: "Run `etcd-pyctl doctor`; see NOSPACE and CORRUPT in docs/troubleshooting.md."
      - alert: EtcdPyCertificateExpires
        expr: etcdpy_tls_certificate_days_left{job="etcd-py"} < 21
        labels: {severity: warning}
        annotations:
          summary: "A certificate of member {{ $labels.instance }} expires within 21 days."
          description: "Read `journalctl -u etcd-py-renew`. Without `etcd-py setup`, run `etcd-pyctl cert renew`, or the Ansible role."
      - alert: EtcdPyArchiveBehind
        expr: |-
          time() - (etcdpy_archive_complete_until_seconds{job="etcd-py"} > 0) > 600
          or increase(etcdpy_archive_failures_total{job="etcd-py"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The archive of member {{ $labels.instance }} lacks recent changes."
          description: "Check the device of `--archive-dir`."
      - alert: EtcdPyBackupJobFailed
        expr: |-
          etcdpy_archive_job_failed{job="etcd-py"} == 1
          or time() - (etcdpy_archive_base_timestamp_seconds{job="etcd-py"} > 0) > 50 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The daily backup job of member {{ $labels.instance }} has failed, or does not run."
          description: "Read `journalctl -u etcd-py-backup`; see docs/how-to/backups.md."
      - alert: EtcdPyFewDescriptors
        expr: process_open_fds{job="etcd-py"} / process_max_fds{job="etcd-py"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} uses more than 80 % of its file descriptors."
          description: "Raise `LimitNOFILE=`, or put a proxy in front."
      - alert: EtcdPyInternalError
        expr: |-
          etcdpy_internal_errors_total{job="etcd-py"} > 0
          unless etcdpy_internal_errors_total{job="etcd-py"} == etcdpy_internal_errors_total{job="etcd-py"} offset 1h
        labels: {severity: warning}
        annotations:
          summary: "A request has failed at member {{ $labels.instance }} because of a bug."
          description: "Report the line `internal error` of its log."
