# promtool test rules fleet.yml: each alert fires for the instance "bad", and not for "good".
rule_files: [../rules/fleet.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="etcd-py-agent", instance="bad"}', values: 0x30}
      - {series: 'up{job="etcd-py-agent", instance="good"}', values: 1x30}
    alert_rule_test:
      - alertname: EtcdPyAgentDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Agent bad does not answer."
              description: "Run `systemctl status etcd-py-agent` there; check the firewall."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_store_up{job="etcd-py-agent", instance="bad"}', values: 0x30}
      - {series: 'etcd_agent_store_up{job="etcd-py-agent", instance="good"}', values: 1x23 0x1 1x5}
    alert_rule_test:
      - alertname: EtcdPyAgentWithoutStore
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Agent bad does not reach the store; its files stay as they are."
              description: "`etcd-py-agent status` shows the error."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="bad", state="failed"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="good", state="failed"}', values: 1 0x29}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="good", state="applied"}', values: 1x30}
    alert_rule_test:
      - alertname: EtcdPyResourceFailed
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Agent bad cannot apply a change; the old files are in use."
              description: "`etcd-py-agent status` names the key or the check."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="bad", state="rolled_back"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="good", state="rolled_back"}', values: 1 0x29}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="good", state="applied"}', values: 1x30}
    alert_rule_test:
      - alertname: EtcdPyResourceRolledBack
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Agent bad has rolled a change back."
              description: "Correct the keys; `etcd-py-agent status` shows the error."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_waiting_for_probe{job="etcd-py-agent", instance="bad", resource="nginx"}', values: 1x30}
      - {series: 'etcd_agent_waiting_for_probe{job="etcd-py-agent", instance="good", resource="nginx"}', values: 0x23 1x7}
    alert_rule_test:
      - alertname: EtcdPyChangeWaits
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad, resource: nginx}
            exp_annotations:
              summary: "A change of nginx waits for its probe on agent bad."
              description: "`etcd-pyctl fleet` names the address and the cause."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="bad", state="not_running"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="good", state="not_running"}', values: 0x23 1x7}
    alert_rule_test:
      - alertname: EtcdPyServiceNotRunning
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Agent bad has written files for a service that is not running."
              description: "`etcd-py-agent status` names the service; start it."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="bad", state="waiting_slot"}', values: 1x70}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", instance="good", state="waiting_slot"}', values: 0x30 1x40}
    alert_rule_test:
      - alertname: EtcdPyResourceStuck
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Agent bad has not finished a change for an hour."
              description: "`etcd-pyctl rollout status` shows a halt, and the hosts that have the slots."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_reload_pending{job="etcd-py-agent", instance="bad"}', values: 1x30}
      - {series: 'etcd_agent_reload_pending{job="etcd-py-agent", instance="good"}', values: 0x20 1x10}
    alert_rule_test:
      - alertname: EtcdPyReloadPending
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "A service on bad does not use its new files yet."
              description: "`etcd-py-agent status` shows why the reload waits."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_drifted_files{job="etcd-py-agent", instance="bad"}', values: 2x30}
      - {series: 'etcd_agent_drifted_files{job="etcd-py-agent", instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: EtcdPyFilesDrifted
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: info, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Files on bad were changed by hand."
              description: "`etcd-py-agent plan` shows the difference."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_reloads_total{job="etcd-py-agent", instance="bad"}', values: 0+10x30}
      - {series: 'etcd_agent_reloads_total{job="etcd-py-agent", instance="good"}', values: 0+1x30}
    alert_rule_test:
      - alertname: EtcdPyFrequentReloads
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "Agent bad reloads a service more than 6 times a minute."
              description: "Find the key that changes so often. `[wait] min` spares reloads, but also delays a failover."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_ready{job="etcd-py-agent", cluster="bad", instance="0"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", cluster="bad", instance="0", state="failed"}', values: 0x30}
      - {series: 'etcd_agent_ready{job="etcd-py-agent", cluster="bad", instance="1"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", cluster="bad", instance="1", state="failed"}', values: 1x30}
      - {series: 'etcd_agent_ready{job="etcd-py-agent", cluster="bad", instance="2"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", cluster="bad", instance="2", state="failed"}', values: 1x30}
      - {series: 'etcd_agent_ready{job="etcd-py-agent", cluster="good", instance="0"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", cluster="good", instance="0", state="failed"}', values: 0x30}
      - {series: 'etcd_agent_ready{job="etcd-py-agent", cluster="good", instance="1"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", cluster="good", instance="1", state="failed"}', values: 0x30}
      - {series: 'etcd_agent_ready{job="etcd-py-agent", cluster="good", instance="2"}', values: 1x30}
      - {series: 'etcd_agent_resources{job="etcd-py-agent", cluster="good", instance="2", state="failed"}', values: 1x30}
    alert_rule_test:
      - alertname: EtcdPyFleetFails
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: bad}
            exp_annotations:
              summary: "More than half of the agents cannot apply a change."
              description: "Restore the keys that were changed last; `etcd-pyctl fleet` shows the errors."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_rollout_state{job="etcd-py-agent", group="bad", resource="app", state="blocked"}', values: 1x30}
      - {series: 'etcd_agent_rollout_state{job="etcd-py-agent", group="good", resource="app", state="blocked"}', values: 0x30}
      - {series: 'etcd_agent_rollout_state{job="etcd-py-agent", group="good", resource="app", state="paused"}', values: 1x30}
      - {series: 'etcd_agent_rollout_state{job="etcd-py-agent", group="bad", resource="app", state="paused"}', values: 0x30}
      - {series: 'etcdpy_open_proposals{job="etcd-py", cluster="bad", instance="a"}', values: 1x30}
      - {series: 'etcdpy_open_proposals{job="etcd-py", cluster="bad", instance="b"}', values: 1x30}
      - {series: 'etcdpy_open_proposals{job="etcd-py", cluster="good"}', values: 0x30}
    alert_rule_test:
      - alertname: EtcdPyRolloutStopped
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, resource: app, state: blocked}
            exp_annotations:
              summary: "The rollout of app in group bad is blocked."
              description: "`etcd-pyctl rollout status` shows the reason and the next command."
      - alertname: EtcdPyRolloutPaused
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: info, group: good, resource: app}
            exp_annotations:
              summary: "The rollout of app in group good waits to be promoted."
              description: "Open the annotation `console_path` on any member, or run `etcd-pyctl rollout status`."
              console_path: "/console/#/fleet?group=good"
      - alertname: EtcdPyProposalWaiting
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: info, cluster: bad}
            exp_annotations:
              summary: "A proposal waits for approval."
              description: "Open `console_path`, or run `etcd-pyctl proposal list`."
              console_path: "/console/#/overview"
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_certificate_days_left{job="etcd-py-agent", instance="bad"}', values: 20x30}
      - {series: 'etcd_agent_certificate_days_left{job="etcd-py-agent", instance="good"}', values: 22x30}
    alert_rule_test:
      - alertname: EtcdPyAgentCertificateExpires
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad}
            exp_annotations:
              summary: "A certificate of agent bad expires within 21 days."
              description: "Give an invited agent the renewed CA; see docs/how-to/setup.md. For others, run `etcd-pyctl cert renew`, or the Ansible role."
  - interval: 1m
    input_series:
      - {series: 'etcd_agent_served_certificate_days_left{job="etcd-py-agent", instance="bad", file="a.pem"}', values: 20x30}
      - {series: 'etcd_agent_served_certificate_lifetime_seconds{job="etcd-py-agent", instance="bad", file="a.pem"}', values: 7776000x30}
      - {series: 'etcd_agent_served_certificate_days_left{job="etcd-py-agent", instance="good", file="a.pem"}', values: 22x30}
      - {series: 'etcd_agent_served_certificate_lifetime_seconds{job="etcd-py-agent", instance="good", file="a.pem"}', values: 31536000x30}
      - {series: 'etcd_agent_served_certificate_days_left{job="etcd-py-agent", instance="short-lived", file="a.pem"}', values: 3x30}
      - {series: 'etcd_agent_served_certificate_lifetime_seconds{job="etcd-py-agent", instance="short-lived", file="a.pem"}', values: 518400x30}
    alert_rule_test:
      - alertname: EtcdPyServedCertificateExpires
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-py-agent, instance: bad, file: a.pem}
            exp_annotations:
              summary: "The certificate in a.pem on bad was not renewed."
              description: "Repair the job that renews it. `etcd-py-agent status` says if a renewal was refused."
