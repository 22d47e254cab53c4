# promtool test rules server.yml: each alert fires for the instance "bad", and not for "good".
rule_files: [../rules/server.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="etcd-py", instance="bad"}', values: 0x30}
      - {series: 'up{job="etcd-py", instance="good"}', values: 1x30}
    alert_rule_test:
      - alertname: EtcdPyMemberDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Member bad does not answer."
              description: "Run `systemctl status etcd-py` there; check the firewall."
  - interval: 1m
    input_series:
      - {series: 'up{job="etcd-py", cluster="bad", instance="0"}', values: 1x30}
      - {series: 'up{job="etcd-py", cluster="bad", instance="1"}', values: 0x30}
      - {series: 'up{job="etcd-py", cluster="bad", instance="2"}', values: 0x30}
      - {series: 'up{job="etcd-py", cluster="good", instance="0"}', values: 1x30}
      - {series: 'up{job="etcd-py", cluster="good", instance="1"}', values: 1x30}
      - {series: 'up{job="etcd-py", cluster="good", instance="2"}', values: 0x30}
    alert_rule_test:
      - alertname: EtcdPyNoQuorum
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: bad}
            exp_annotations:
              summary: "At most half of the members answer."
              description: "Start the other members, or repair the network."
  - interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="etcd-py", instance="bad"}', values: 0x30}
      - {series: 'etcd_server_has_leader{job="etcd-py", instance="good"}', values: 1x30}
    alert_rule_test:
      - alertname: EtcdPyNoLeader
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Member bad has no leader."
              description: "Check that it reaches a majority of the members on port 2380."
  - interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd-py", instance="bad"}', values: 0+1x30}
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd-py", instance="good"}', values: 1x15 2x15}
    alert_rule_test:
      - alertname: EtcdPyFrequentElections
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Member bad has seen 4 or more leaders in 15 minutes."
              description: "Check disks, CPU and network; raise `--election-timeout`."
  - interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_committed_total{job="etcd-py", instance="bad"}', values: 9000x30}
      - {series: 'etcd_server_proposals_applied_total{job="etcd-py", instance="bad"}', values: 100x30}
      - {series: 'etcd_server_proposals_committed_total{job="etcd-py", instance="good"}', values: 9000x30}
      - {series: 'etcd_server_proposals_applied_total{job="etcd-py", instance="good"}', values: 8990x30}
    alert_rule_test:
      - alertname: EtcdPyMemberBehind
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Member bad has more than 5000 entries to apply."
              description: "Check its disk and CPU."
  - interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="etcd-py", instance="bad"}', values: 0+120x30}
      - {series: 'etcd_server_proposals_failed_total{job="etcd-py", instance="good"}', values: 0+1x30}
    alert_rule_test:
      - alertname: EtcdPyProposalsFail
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Writes fail at member bad."
              description: "Look for elections and a slow disk."
  - interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="etcd-py", instance="bad", grpc_type="unary", grpc_code="OK"}', values: 0+90x30}
      - {series: 'grpc_server_handled_total{job="etcd-py", instance="bad", grpc_type="unary", grpc_code="Unavailable"}', values: 0+10x30}
      - {series: 'grpc_server_handled_total{job="etcd-py", instance="good", grpc_type="unary", grpc_code="OK"}', values: 0+50x30}
      - {series: 'grpc_server_handled_total{job="etcd-py", instance="good", grpc_type="unary", grpc_code="NotFound"}', values: 0+50x30}
      - {series: 'grpc_server_handled_total{job="etcd-py", instance="good", grpc_type="unary", grpc_code="Unavailable"}', values: 0+1x30}
    alert_rule_test:
      - alertname: EtcdPyRequestsFail
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "More than 5 % of the requests fail at member bad."
              description: "Read its log."
  - interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-py", instance="bad", le="0.512"}', values: 0x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-py", instance="bad", le="1.024"}', values: 0+60x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-py", instance="bad", le="+Inf"}', values: 0+60x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-py", instance="good", le="0.008"}', values: 0+60x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-py", instance="good", le="+Inf"}', values: 0+60x30}
    alert_rule_test:
      - alertname: EtcdPySlowDisk
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Syncs of member bad take more than 0.5 s."
              description: "Give the data directory a faster disk, or one of its own."
  - interval: 1m
    input_series:
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-py", instance="bad", le="0.2048"}', values: 0x30}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-py", instance="bad", le="0.4096"}', values: 0+60x30}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-py", instance="bad", le="+Inf"}', values: 0+60x30}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-py", instance="good", le="0.0016"}', values: 0+60x30}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-py", instance="good", le="+Inf"}', values: 0+60x30}
    alert_rule_test:
      - alertname: EtcdPySlowNetwork
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Round trips from member bad take more than 0.15 s."
              description: "Check the network and the load of both members."
  - interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd-py", instance="bad"}', values: 81x30}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd-py", instance="bad"}', values: 100x30}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd-py", instance="good"}', values: 79x30}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd-py", instance="good"}', values: 100x30}
    alert_rule_test:
      - alertname: EtcdPyQuotaNearlyFull
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Member bad uses more than 80 % of its quota."
              description: "Run `etcd-pyctl doctor`, which says how to make room."
  - interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="etcd-py", instance="bad"}', values: 1x30}
      - {series: 'etcd_debugging_server_alarms{job="etcd-py", instance="good"}', values: 1x5 0x25}
    alert_rule_test:
      - alertname: EtcdPyAlarm
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Member bad reports an alarm; writes are refused."
              description: "Run `etcd-pyctl doctor`; see NOSPACE and CORRUPT in docs/troubleshooting.md."
  - interval: 1m
    input_series:
      - {series: 'etcdpy_tls_certificate_days_left{job="etcd-py", instance="bad"}', values: 20x30}
      - {series: 'etcdpy_tls_certificate_days_left{job="etcd-py", instance="good"}', values: 22x30}
    alert_rule_test:
      - alertname: EtcdPyCertificateExpires
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "A certificate of member bad expires within 21 days."
              description: "Read `journalctl -u etcd-py-renew`. Without `etcd-py setup`, run `etcd-pyctl cert renew`, or the Ansible role."
  - interval: 1m
    input_series:
      - {series: 'etcdpy_archive_complete_until_seconds{job="etcd-py", instance="bad"}', values: 60x30}
      - {series: 'etcdpy_archive_complete_until_seconds{job="etcd-py", instance="good"}', values: 0x30}
      - {series: 'etcdpy_archive_failures_total{job="etcd-py", instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: EtcdPyArchiveBehind
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "The archive of member bad lacks recent changes."
              description: "Check the device of `--archive-dir`."
  - interval: 5m
    input_series:
      - {series: 'etcdpy_archive_job_failed{job="etcd-py", instance="bad"}', values: 1x620}
      - {series: 'etcdpy_archive_job_failed{job="etcd-py", instance="good"}', values: 0x620}
      - {series: 'etcdpy_archive_base_timestamp_seconds{job="etcd-py", instance="late"}', values: 60x620}
      - {series: 'etcdpy_archive_base_timestamp_seconds{job="etcd-py", instance="good"}', values: 90000x620}
      - {series: 'etcdpy_archive_base_timestamp_seconds{job="etcd-py", instance="without"}', values: 0x620}
    alert_rule_test:
      - alertname: EtcdPyBackupJobFailed
        eval_time: 51h
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "The daily backup job of member bad has failed, or does not run."
              description: "Read `journalctl -u etcd-py-backup`; see docs/how-to/backups.md."
          - exp_labels: {severity: warning, job: etcd-py, instance: late}
            exp_annotations:
              summary: "The daily backup job of member late has failed, or does not run."
              description: "Read `journalctl -u etcd-py-backup`; see docs/how-to/backups.md."
  - interval: 1m
    input_series:
      - {series: 'process_open_fds{job="etcd-py", instance="bad"}', values: 900x30}
      - {series: 'process_max_fds{job="etcd-py", instance="bad"}', values: 1024x30}
      - {series: 'process_open_fds{job="etcd-py", instance="good"}', values: 90x30}
      - {series: 'process_max_fds{job="etcd-py", instance="good"}', values: 1024x30}
    alert_rule_test:
      - alertname: EtcdPyFewDescriptors
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "Member bad uses more than 80 % of its file descriptors."
              description: "Raise `LimitNOFILE=`, or put a proxy in front."
  - interval: 1m
    input_series:
      - {series: 'etcdpy_internal_errors_total{job="etcd-py", instance="bad"}', values: _x20 1x10}
      - {series: 'etcdpy_internal_errors_total{job="etcd-py", instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: EtcdPyInternalError
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py, instance: bad}
            exp_annotations:
              summary: "A request has failed at member bad because of a bug."
              description: "Report the line `internal error` of its log."
