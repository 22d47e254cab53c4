# Alerts for the agents. docs/reference/doctor.md lists them; ../rule-tests/fleet.yml tests them.
groups:
  - name: etcd-py-fleet
    rules:
      - alert: EtcdPyAgentDown
        expr: up{job="etcd-py-agent"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} does not answer."
          description: "Run `systemctl status etcd-py-agent` there; check the firewall."
      - alert: EtcdPyAgentWithoutStore
        expr: etcd_agent_store_up{job="etcd-py-agent"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} does not reach the store; its files stay as they are."
          description: "`etcd-py-agent status` shows the error."
      - alert: EtcdPyAgentCertificateExpires
        expr: etcd_agent_certificate_days_left{job="etcd-py-agent"} < 21
        labels: {severity: warning}
        annotations:
          summary: "A certificate of agent {{ $labels.instance }} expires within 21 days."
          description: "Give an invited agent the renewed CA; see docs/how-to/setup.md. For others, run `etcd-pyctl cert renew`, or the Ansible role."
      - alert: EtcdPyServedCertificateExpires
        expr: etcd_agent_served_certificate_days_left{job="etcd-py-agent"} < clamp_max(etcd_agent_served_certificate_lifetime_seconds{job="etcd-py-agent"} / 86400 / 4, 21)
        labels: {severity: warning}
        annotations:
          summary: "The certificate in {{ $labels.file }} on {{ $labels.instance }} was not renewed."
          description: "Repair the job that renews it. `etcd-py-agent status` says if a renewal was refused."
      - alert: EtcdPyResourceFailed
        expr: sum by (cluster, instance, job) (etcd_agent_resources{job="etcd-py-agent", state="failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} cannot apply a change; the old files are in use."
          description: "`etcd-py-agent status` names the key or the check."
      - alert: EtcdPyResourceRolledBack
        expr: sum by (cluster, instance, job) (etcd_agent_resources{job="etcd-py-agent", state="rolled_back"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} has rolled a change back."
          description: "Correct the keys; `etcd-py-agent status` shows the error."
      - alert: EtcdPyChangeWaits
        expr: etcd_agent_waiting_for_probe{job="etcd-py-agent"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A change of {{ $labels.resource }} waits for its probe on agent {{ $labels.instance }}."
          description: "`etcd-pyctl fleet` names the address and the cause."
      - alert: EtcdPyServiceNotRunning
        expr: sum by (cluster, instance, job) (etcd_agent_resources{job="etcd-py-agent", state="not_running"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} has written files for a service that is not running."
          description: "`etcd-py-agent status` names the service; start it."
      - alert: EtcdPyResourceStuck
        expr: sum by (cluster, instance, job) (etcd_agent_resources{job="etcd-py-agent", state=~"pending|waiting_slot|applying"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} has not finished a change for an hour."
          description: "`etcd-pyctl rollout status` shows a halt, and the hosts that have the slots."
      - alert: EtcdPyRolloutStopped
        expr: max by (cluster, group, resource, state) (etcd_agent_rollout_state{job="etcd-py-agent", state=~"blocked|halted"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The rollout of {{ $labels.resource }} in group {{ $labels.group }} is {{ $labels.state }}."
          description: "`etcd-pyctl rollout status` shows the reason and the next command."
      - alert: EtcdPyRolloutPaused
        expr: max by (cluster, group, resource) (etcd_agent_rollout_state{job="etcd-py-agent", state="paused"}) == 1
        for: 2m
        labels: {severity: info}
        annotations:
          summary: "The rollout of {{ $labels.resource }} in group {{ $labels.group }} waits to be promoted."
          description: "Open the annotation `console_path` on any member, or run `etcd-pyctl rollout status`."
          console_path: "/console/#/fleet?group={{ $labels.group | urlquery }}"
      - alert: EtcdPyProposalWaiting
        expr: max by (cluster) (etcdpy_open_proposals{job="etcd-py"}) > 0
        for: 2m
        labels: {severity: info}
        annotations:
          summary: "A proposal waits for approval."
          description: "Open `console_path`, or run `etcd-pyctl proposal list`."
          console_path: "/console/#/overview"
      - alert: EtcdPyReloadPending
        expr: etcd_agent_reload_pending{job="etcd-py-agent"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A service on {{ $labels.instance }} does not use its new files yet."
          description: "`etcd-py-agent status` shows why the reload waits."
      - alert: EtcdPyFilesDrifted
        expr: etcd_agent_drifted_files{job="etcd-py-agent"} > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Files on {{ $labels.instance }} were changed by hand."
          description: "`etcd-py-agent plan` shows the difference."
      - alert: EtcdPyFrequentReloads
        expr: increase(etcd_agent_reloads_total{job="etcd-py-agent"}[10m]) > 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} reloads a service more than 6 times a minute."
          description: "Find the key that changes so often. `[wait] min` spares reloads, but also delays a failover."
      - alert: EtcdPyFleetFails
        expr: |-
          count by (cluster) (sum by (cluster, instance) (etcd_agent_resources{job="etcd-py-agent", state=~"failed|rolled_back"}) > 0)
          > count by (cluster) (etcd_agent_ready{job="etcd-py-agent"}) / 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than half of the agents cannot apply a change."
          description: "Restore the keys that were changed last; `etcd-pyctl fleet` shows the errors."
