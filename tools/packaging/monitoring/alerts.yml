# Prometheus alert rules for repld. In prometheus.yml, with a job called "repld" that scrapes
# this host's node, or every node:
#
#   rule_files: [/usr/share/replicator/alerts.yml]
#
# If several clusters have the same name for their resource, give their targets a label "cluster".
#
# severity: "critical" needs action now; "warning" can wait until the morning.
groups:
  - name: repld
    rules:
      # The service.
      - alert: ReplicatorNobodyServes
        # A Primary that is not scraped here counts as serving while a scraped node follows it.
        expr: >-
          sum by (cluster, resource) (repld_serving) == 0
          unless on (cluster, resource) (
            repld_peer_role{role="Primary"} == 1
            unless on (cluster, resource, peer) label_replace(repld_serving, "peer", "$1", "node", "(.*)")
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: no node serves"
          description: "No node is Primary, or the Primary's exports are closed. Run replctl status --all on any host for the cause and the remedy."
      - alert: ReplicatorTwoServe
        expr: sum by (cluster, resource) (repld_serving) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: more than one node serves"
          description: "Split brain after a forced promotion: the nodes accept different writes, and one side's writes will be lost. Stop the service on all but one node, then see replctl explain standalone."
      - alert: ReplicatorSuspended
        expr: repld_suspended{reason!="no"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: I/O on {{ $labels.node }} is suspended ({{ $labels.reason }})"
          description: "The node has no quorum, is waiting for a fence, or holds writes after replctl suspend-io. Run replctl status there for the remedy."
      - alert: ReplicatorDown
        expr: repld_health{health="down"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.node }} cannot serve"
          description: "Run replctl status on {{ $labels.node }} for the cause and the remedy."
      - alert: ReplicatorNotScraped
        expr: up{job="repld"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "repld at {{ $labels.instance }} does not answer"
          description: "The host or its repld is down, or its config has no [metrics] table. Run replctl status --all on another host."
      - alert: ReplicatorLeaseOver
        expr: repld_lease_remaining_seconds == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the lease of the Primary {{ $labels.node }} has expired"
          description: "The Primary cannot reach a majority and acknowledges no writes. Check the other hosts and the network."
      - alert: ReplicatorClusterDown
        expr: min by (cluster, resource) (repld_cluster_health{health="down"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the service is down"
          description: "Run replctl status --all for the cause and the remedy."
      - alert: ReplicatorClusterDegraded
        expr: min by (cluster, resource) (repld_cluster_health{health="ok"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the cluster is not ok"
          description: "Run replctl status --all on each host for the cause and the remedy."
      - alert: ReplicatorServiceInterrupted
        expr: increase(repld_service_outages_total{remedy!="continued"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the service was {{ $labels.remedy }}"
          description: "Run replctl events --since 1h on {{ $labels.node }} for the cause and the length of the outage."
      - alert: ReplicatorServicePauses
        expr: increase(repld_service_outage_seconds_total{remedy="continued"}[1h]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the service was silent for a while"
          description: "Run replctl events --since 1h on {{ $labels.node }} for the causes."

      # Redundancy.
      - alert: ReplicatorDegraded
        expr: repld_health{health="degraded"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.node }} is degraded"
          description: "Another failure may stop the service. Run replctl status --all for the cause and the remedy."
      - alert: ReplicatorPeerFarBehind
        expr: repld_peer_behind_bytes > on (cluster, resource, node) group_left () (0.5 * repld_journal_size_bytes)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.peer }} is {{ $value | humanize1024 }}B behind"
          description: "The peer is more than half a journal behind. It needs a resync once it misses more than the journal holds."
      - alert: ReplicatorPeerStuck
        expr: repld_peer_unacknowledged_seconds > 5
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.peer }} is connected but does not acknowledge writes"
          description: "The peer's journal disk may be hanging. Run replctl status on {{ $labels.peer }}."
      - alert: ReplicatorFlapping
        expr: increase(repld_peer_connections_made_total[10m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the link from {{ $labels.node }} to {{ $labels.peer }} keeps reconnecting"
          description: "Check the network, and run replctl check on both hosts."

      # Data at rest.
      - alert: ReplicatorLostBlocks
        expr: repld_lost_blocks_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: damaged blocks without a good copy: {{ $value }}"
          description: "Reads of these blocks fail. The log of {{ $labels.node }} lists them. See replctl explain lost-blocks."
      - alert: ReplicatorBadBlocks
        expr: increase(repld_bad_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a store of {{ $labels.node }} has damaged blocks"
          description: "Check that disk, even if all blocks were repaired."
      - alert: ReplicatorBackupOverdue
        expr: max by (cluster, resource) (repld_backup_overdue_timestamp_seconds) < time()
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a backup is overdue"
          description: "replctl status shows the last good one. Run replctl backup on the Primary."
      - alert: ReplicatorVerifiedLongAgo
        expr: max by (cluster, resource) (repld_verify_overdue_timestamp_seconds) < time()
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: no clean verification for two weeks or more"
          description: "replctl status shows the last result. Run replctl verify --repair to verify now."

      # Disks, memory and time.
      - alert: ReplicatorDiskFailures
        expr: increase(repld_disk_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: I/O errors on the {{ $labels.file }} of {{ $labels.node }}"
          description: "The log of {{ $labels.node }} names the file."
      - alert: ReplicatorDiskSilent
        expr: repld_disk_silent_seconds > 0
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a disk of {{ $labels.node }} does not answer"
          description: "Run replctl status on {{ $labels.node }} to see which disk."
      - alert: ReplicatorHangs
        expr: repld_data_thread_stalled_seconds > 2
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the data thread of {{ $labels.node }} is stalled"
          description: "Check the disks and the load of the host."
      - alert: ReplicatorJournalFills
        expr: repld_journal_used_bytes / repld_journal_size_bytes > 0.7
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the journal of {{ $labels.node }} is {{ $value | humanizePercentage }} full"
          description: "Clients write faster than the stores can follow. See replctl explain journal-full."
      - alert: ReplicatorQueueFull
        expr: repld_queue_length / repld_queue_limit > 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the queue {{ $labels.queue }} of {{ $labels.node }} is almost full"
          description: "When the queue is full, further requests wait and further connections are refused."
      - alert: ReplicatorMemoryNotLocked
        expr: repld_memory_locked == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the memory of {{ $labels.node }} is not locked"
          description: "The kernel may swap out the I/O buffers. Raise LimitMEMLOCK in the systemd unit."
      - alert: ReplicatorCertificateEnds
        expr: repld_certificate_ends_timestamp_seconds > 0 and repld_certificate_ends_timestamp_seconds - time() < 31 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a certificate of {{ $labels.node }} expires within a month"
          description: "New connections fail once it has expired. Run replctl certs on {{ $labels.node }} to see which certificate, and how to renew it."
      - alert: ReplicatorSlowWrites
        expr: histogram_quantile(0.99, sum by (cluster, resource, volume, le) (rate(repld_request_duration_seconds_bucket{operation="write"}[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: p99 write latency of {{ $labels.volume }} is {{ $value | humanizeDuration }}"
          description: "ReplicatorSlowJournal and ReplicatorSlowPeer show whether a disk or the network is the cause."
      - alert: ReplicatorSlowJournal
        expr: histogram_quantile(0.99, sum by (cluster, resource, node, le) (rate(repld_disk_duration_seconds_bucket{file="journal",operation="write"}[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the journal of {{ $labels.node }} is slow"
          description: "With three nodes, writes wait for the two fastest journals."
      - alert: ReplicatorSlowPeer
        expr: histogram_quantile(0.99, sum by (cluster, resource, peer, le) (rate(repld_peer_acknowledgement_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.peer }} acknowledges slowly"
          description: "The network to that peer or the peer's journal disk is slow."
      - alert: ReplicatorUndoLimited
        expr: repld_findings{code=~"undo-.*",severity="notice"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: undo on {{ $labels.node }} needs attention"
          description: "See replctl explain {{ $labels.code }}."
      - alert: ReplicatorVolumeFills
        expr: repld_file_system_used_bytes / (repld_file_system_used_bytes + repld_file_system_available_bytes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the volume {{ $labels.volume }} is {{ $value | humanizePercentage }} full"
          description: "Delete files, or enlarge the volume. See replctl explain volume-full."
      - alert: ReplicatorVolumeInodes
        expr: repld_file_system_used_inodes / (repld_file_system_used_inodes + repld_file_system_available_inodes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the volume {{ $labels.volume }} uses {{ $value | humanizePercentage }} of its inodes"
          description: "Delete files, or enlarge the volume. See replctl explain volume-full."
