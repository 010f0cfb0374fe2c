# Simulated outages and the alerts that they must raise. To run them:
#
#   promtool test rules tools/packaging/monitoring/alerts-test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: two clusters with the same names are judged apart
    interval: 15s
    input_series:
      - {series: 'repld_serving{cluster="one",resource="pbx",node="pbx-a"}', values: '1x10'}
      - {series: 'repld_serving{cluster="two",resource="pbx",node="pbx-a"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 2m, alertname: ReplicatorTwoServe}

  - name: the Primary dies, and nobody takes over for two minutes
    interval: 15s
    input_series:
      - {series: 'up{job="repld",instance="a"}', values: '1x3 0x20'}
      - {series: 'up{job="repld",instance="b"}', values: '1x23'}
      - {series: 'repld_serving{resource="pbx",node="pbx-a"}', values: '1x3 stale'}
      - {series: 'repld_serving{resource="pbx",node="pbx-b"}', values: '0x12 1x11'}
      - {series: 'repld_health{resource="pbx",node="pbx-b",health="ok"}', values: '1x3 0x20'}
      - {series: 'repld_health{resource="pbx",node="pbx-b",health="degraded"}', values: '0x3 1x20'}
    alert_rule_test:
      # A successful failover raises no alert.
      - {eval_time: 1m30s, alertname: ReplicatorNobodyServes}
      - eval_time: 2m15s
        alertname: ReplicatorNobodyServes
        exp_alerts:
          - exp_labels: {severity: critical, resource: pbx}
            exp_annotations:
              summary: "pbx: no node serves"
              description: "No node is Primary, or the Primary's exports are closed. Run replctl status --all on any host for the cause and the remedy."
      - {eval_time: 4m, alertname: ReplicatorNobodyServes}
      - eval_time: 2m15s
        alertname: ReplicatorNotScraped
        exp_alerts:
          - exp_labels: {severity: critical, job: repld, instance: a}
            exp_annotations:
              summary: "repld at a does not answer"
              description: "The host or its repld is down, or its config has no [metrics] table. Run replctl status --all on another host."
      # Lost redundancy is reported after five minutes.
      - {eval_time: 5m, alertname: ReplicatorDegraded}
      - eval_time: 6m
        alertname: ReplicatorDegraded
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, node: pbx-b, health: degraded}
            exp_annotations:
              summary: "pbx: pbx-b is degraded"
              description: "Another failure may stop the service. Run replctl status --all for the cause and the remedy."

  - name: a Prometheus that sees only one Secondary alerts when the Primary is lost, and not before
    interval: 15s
    input_series:
      - {series: 'repld_serving{resource="pbx",node="pbx-b"}', values: '0x40'}
      - {series: 'repld_peer_role{resource="pbx",node="pbx-b",peer="pbx-a",role="Primary"}', values: '1x20 0x19'}
      - {series: 'repld_peer_role{resource="pbx",node="pbx-b",peer="pbx-c",role="Secondary"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: ReplicatorNobodyServes}
      - eval_time: 7m
        alertname: ReplicatorNobodyServes
        exp_alerts: &nobody-serves
          - exp_labels: {severity: critical, resource: pbx}
            exp_annotations:
              summary: "pbx: no node serves"
              description: "No node is Primary, or the Primary's exports are closed. Run replctl status --all on any host for the cause and the remedy."

  - name: a Primary that is scraped counts only while it serves, even if a Secondary follows it
    interval: 15s
    input_series:
      - {series: 'repld_serving{resource="pbx",node="pbx-a"}', values: '1x20 0x19'}
      - {series: 'repld_serving{resource="pbx",node="pbx-b"}', values: '0x40'}
      - {series: 'repld_peer_role{resource="pbx",node="pbx-b",peer="pbx-a",role="Primary"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: ReplicatorNobodyServes}
      - {eval_time: 7m, alertname: ReplicatorNobodyServes, exp_alerts: *nobody-serves}

  - name: a cluster that was never verified alerts only after its deadline, and a witness never does
    interval: 1m
    input_series:
      - {series: 'repld_verify_clean_timestamp_seconds{resource="pbx",node="pbx-a"}', values: '0x300'}
      - {series: 'repld_verify_overdue_timestamp_seconds{resource="pbx",node="pbx-a"}', values: '7200x300'}
      - {series: 'repld_verify_clean_timestamp_seconds{resource="mail",node="witness"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 2h, alertname: ReplicatorVerifiedLongAgo}
      - eval_time: 4h
        alertname: ReplicatorVerifiedLongAgo
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx}
            exp_annotations:
              summary: "pbx: no clean verification for two weeks or more"
              description: "replctl status shows the last result. Run replctl verify --repair to verify now."

  - name: a backup is overdue only if no node has a later deadline
    interval: 1m
    input_series:
      - {series: 'repld_backup_overdue_timestamp_seconds{resource="pbx",node="pbx-a"}', values: '60x100'}
      - {series: 'repld_backup_overdue_timestamp_seconds{resource="pbx",node="pbx-b"}', values: '3600x100'}
    alert_rule_test:
      - {eval_time: 1h, alertname: ReplicatorBackupOverdue}
      - eval_time: 90m
        alertname: ReplicatorBackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx}
            exp_annotations:
              summary: "pbx: a backup is overdue"
              description: "replctl status shows the last good one. Run replctl backup on the Primary."

  - name: two nodes serve after a promotion by force, one of another resource does not matter
    interval: 15s
    input_series:
      - {series: 'repld_serving{resource="pbx",node="pbx-a"}', values: '1x10'}
      - {series: 'repld_serving{resource="pbx",node="pbx-b"}', values: '0x2 1x8'}
      - {series: 'repld_serving{resource="mail",node="pbx-b"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 1m15s, alertname: ReplicatorTwoServe}
      - eval_time: 2m
        alertname: ReplicatorTwoServe
        exp_alerts:
          - exp_labels: {severity: critical, resource: pbx}
            exp_annotations:
              summary: "pbx: more than one node serves"
              description: "Split brain after a forced promotion: the nodes accept different writes, and one side's writes will be lost. Stop the service on all but one node, then see replctl explain standalone."

  - name: I/O is held
    interval: 15s
    input_series:
      - {series: 'repld_suspended{resource="pbx",node="pbx-a",reason="no"}', values: '1x2 0x8'}
      - {series: 'repld_suspended{resource="pbx",node="pbx-a",reason="quorum"}', values: '0x2 1x8'}
    alert_rule_test:
      - {eval_time: 45s, alertname: ReplicatorSuspended}
      - eval_time: 1m30s
        alertname: ReplicatorSuspended
        exp_alerts:
          - exp_labels: {severity: critical, resource: pbx, node: pbx-a, reason: quorum}
            exp_annotations:
              summary: "pbx: I/O on pbx-a is suspended (quorum)"
              description: "The node has no quorum, is waiting for a fence, or holds writes after replctl suspend-io. Run replctl status there for the remedy."

  - name: a peer falls behind by most of the journal
    interval: 15s
    input_series:
      - {series: 'repld_journal_size_bytes{resource="pbx",node="pbx-a"}', values: '1073741824x20'}
      - {series: 'repld_peer_behind_bytes{resource="pbx",node="pbx-a",peer="pbx-b"}', values: '0x20'}
      - {series: 'repld_peer_behind_bytes{resource="pbx",node="pbx-a",peer="pbx-c"}', values: '0x3 805306368x17'}
    alert_rule_test:
      - eval_time: 3m
        alertname: ReplicatorPeerFarBehind
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, node: pbx-a, peer: pbx-c}
            exp_annotations:
              summary: "pbx: pbx-c is 768MiB behind"
              description: "The peer is more than half a journal behind. It needs a resync once it misses more than the journal holds."

  - name: blocks are found bad, and one of them has no good copy
    interval: 1m
    input_series:
      - {series: 'repld_bad_blocks_total{resource="pbx",node="pbx-a"}', values: '0x5 3x80'}
      - {series: 'repld_lost_blocks_total{resource="pbx",node="pbx-a"}', values: '0x5 1x80'}
    alert_rule_test:
      - {eval_time: 4m, alertname: ReplicatorBadBlocks}
      - eval_time: 10m
        alertname: ReplicatorBadBlocks
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, node: pbx-a}
            exp_annotations:
              summary: "pbx: a store of pbx-a has damaged blocks"
              description: "Check that disk, even if all blocks were repaired."
      - {eval_time: 80m, alertname: ReplicatorBadBlocks}
      - eval_time: 80m
        alertname: ReplicatorLostBlocks
        exp_alerts:
          - exp_labels: {severity: critical, resource: pbx, node: pbx-a}
            exp_annotations:
              summary: "pbx: damaged blocks without a good copy: 1"
              description: "Reads of these blocks fail. The log of pbx-a lists them. See replctl explain lost-blocks."

  - name: one write in fifty takes longer than a tenth of a second
    interval: 1m
    input_series:
      - {series: 'repld_request_duration_seconds_bucket{resource="pbx",node="pbx-a",volume="db",operation="write",le="0.1"}', values: '0+98x20'}
      - {series: 'repld_request_duration_seconds_bucket{resource="pbx",node="pbx-a",volume="db",operation="write",le="0.5"}', values: '0+100x20'}
      - {series: 'repld_request_duration_seconds_bucket{resource="pbx",node="pbx-a",volume="db",operation="write",le="+Inf"}', values: '0+100x20'}
      - {series: 'repld_request_duration_seconds_bucket{resource="pbx",node="pbx-a",volume="db",operation="read",le="+Inf"}', values: '0+100x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: ReplicatorSlowWrites
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, volume: db}
            exp_annotations:
              summary: "pbx: p99 write latency of db is 300ms"
              description: "ReplicatorSlowJournal and ReplicatorSlowPeer show whether a disk or the network is the cause."

  - name: one certificate expires in twenty days, another in a hundred, and one node uses the secret
    interval: 1m
    input_series:
      - {series: 'repld_certificate_ends_timestamp_seconds{resource="pbx",node="pbx-a"}', values: '1728000x100'}
      - {series: 'repld_certificate_ends_timestamp_seconds{resource="pbx",node="pbx-b"}', values: '8640000x100'}
      - {series: 'repld_certificate_ends_timestamp_seconds{resource="pbx",node="pbx-c"}', values: '0x100'}
    alert_rule_test:
      - eval_time: 90m
        alertname: ReplicatorCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, node: pbx-a}
            exp_annotations:
              summary: "pbx: a certificate of pbx-a expires within a month"
              description: "New connections fail once it has expired. Run replctl certs on pbx-a to see which certificate, and how to renew it."

  - name: one volume runs out of inodes, and one without a limit of inodes runs out of space
    interval: 1m
    input_series:
      - {series: 'repld_file_system_used_bytes{resource="pbx",volume="db"}', values: '10x20'}
      - {series: 'repld_file_system_available_bytes{resource="pbx",volume="db"}', values: '90x20'}
      - {series: 'repld_file_system_used_inodes{resource="pbx",volume="db"}', values: '95x20'}
      - {series: 'repld_file_system_available_inodes{resource="pbx",volume="db"}', values: '5x20'}
      - {series: 'repld_file_system_used_bytes{resource="pbx",volume="rec"}', values: '85x20'}
      - {series: 'repld_file_system_available_bytes{resource="pbx",volume="rec"}', values: '15x20'}
      - {series: 'repld_file_system_used_inodes{resource="pbx",volume="rec"}', values: '0x20'}
      - {series: 'repld_file_system_available_inodes{resource="pbx",volume="rec"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ReplicatorVolumeFills
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, volume: rec}
            exp_annotations:
              summary: "pbx: the volume rec is 85% full"
              description: "Delete files, or enlarge the volume. See replctl explain volume-full."
      - eval_time: 10m
        alertname: ReplicatorVolumeInodes
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, volume: db}
            exp_annotations:
              summary: "pbx: the volume db uses 95% of its inodes"
              description: "Delete files, or enlarge the volume. See replctl explain volume-full."

  - name: an undo file holds less than keep
    interval: 1m
    input_series:
      - {series: 'repld_findings{resource="pbx",node="pbx-a",code="undo-room",severity="notice"}', values: '1x20'}
      - {series: 'repld_findings{resource="pbx",node="pbx-a",code="maintenance",severity="notice"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ReplicatorUndoLimited
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, node: pbx-a, code: undo-room}
            exp_annotations:
              summary: "pbx: undo on pbx-a needs attention"
              description: "See replctl explain undo-room."

  - name: the verdict and the outages of the service alert while each node is ok
    interval: 1m
    input_series:
      - {series: 'repld_cluster_health{resource="pbx",node="pbx-a",health="ok"}', values: '1x9 0x2 1x30'}
      - {series: 'repld_cluster_health{resource="pbx",node="pbx-b",health="ok"}', values: '0x12 1x30'}
      - {series: 'repld_cluster_health{resource="pbx",node="pbx-a",health="down"}', values: '0x9 1x2 0x30'}
      - {series: 'repld_cluster_health{resource="pbx",node="pbx-b",health="down"}', values: '1x12 0x30'}
      - {series: 'repld_service_outages_total{resource="pbx",node="pbx-b",remedy="moved"}', values: '0x12 1x30'}
      - {series: 'repld_service_outages_total{resource="pbx",node="pbx-b",remedy="continued"}', values: '0 1x11 2x30'}
      - {series: 'repld_service_outage_seconds_total{resource="pbx",node="pbx-b",remedy="continued"}', values: '0 2x11 20x30'}
    alert_rule_test:
      - {eval_time: 8m, alertname: ReplicatorClusterDown}
      - eval_time: 12m
        alertname: ReplicatorClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, resource: pbx}
            exp_annotations:
              summary: "pbx: the service is down"
              description: "Run replctl status --all for the cause and the remedy."
      - {eval_time: 14m, alertname: ReplicatorClusterDegraded}
      - eval_time: 6m
        alertname: ReplicatorClusterDegraded
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx}
            exp_annotations:
              summary: "pbx: the cluster is not ok"
              description: "Run replctl status --all on each host for the cause and the remedy."
      - {eval_time: 30m, alertname: ReplicatorServiceInterrupted}
      - eval_time: 14m
        alertname: ReplicatorServiceInterrupted
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, node: pbx-b, remedy: moved}
            exp_annotations:
              summary: "pbx: the service was moved"
              description: "Run replctl events --since 1h on pbx-b for the cause and the length of the outage."
      - {eval_time: 8m, alertname: ReplicatorServicePauses}
      - eval_time: 14m
        alertname: ReplicatorServicePauses
        exp_alerts:
          - exp_labels: {severity: warning, resource: pbx, node: pbx-b, remedy: continued}
            exp_annotations:
              summary: "pbx: the service was silent for a while"
              description: "Run replctl events --since 1h on pbx-b for the causes."
