# Prometheus alert rules for repld. In prometheus.yml, with a job called "repld" that scrapes
# this host's node, or every node:
#
#   rule_files: [/usr/share/replicator/alerts.yml]
#
# severity: "critical" wakes somebody up, "warning" can wait until the morning.
groups:
  - name: repld
    rules:
      # The service.
      - alert: ReplicatorNobodyServes
        # A Primary that is not scraped here counts as serving while a scraped node follows it.
        expr: >-
          sum by (resource) (repld_serving) == 0
          unless on (resource) (
            repld_peer_role{role="Primary"} == 1
            unless on (resource, peer) label_replace(repld_serving, "peer", "$1", "node", "(.*)")
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: no node serves"
          description: "No node is Primary, or its exports are closed. On any host: replctl status --all says why, and what to type."
      - alert: ReplicatorTwoServe
        expr: sum by (resource) (repld_serving) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: more than one node serves"
          description: "Each has data of its own since a promotion by force: stop the service on all but one, save what you need there, and discard that data with replctl invalidate."
      - alert: ReplicatorSuspended
        expr: repld_suspended{reason!="no"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: I/O on {{ $labels.node }} is held ({{ $labels.reason }})"
          description: "There is no majority, or an operator said so (replctl suspend-io). replctl status says how it goes on."
      - alert: ReplicatorDown
        expr: repld_health{health="down"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.node }} can not serve"
          description: "replctl status on {{ $labels.node }} says why, and what to type."
      - alert: ReplicatorNotScraped
        expr: up{job="repld"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "repld at {{ $labels.instance }} does not answer"
          description: "The host or its repld is down, or [metrics] is not in its config. On another host: replctl status --all."
      - alert: ReplicatorLeaseOver
        expr: repld_lease_remaining_seconds == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the Primary {{ $labels.node }} has lost sight of the majority"
          description: "It answers no writes. Look at the other hosts and at the network between them."

      # Redundancy.
      - alert: ReplicatorDegraded
        expr: repld_health{health="degraded"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.node }} is degraded"
          description: "The next failure may stop the service. replctl status --all says what is missing."
      - alert: ReplicatorPeerFarBehind
        expr: repld_peer_behind_bytes > on (resource, node) group_left () (0.5 * repld_journal_size_bytes)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.peer }} lacks {{ $value | humanize1024 }}B"
          description: "Soon the journal no longer reaches back to what the peer has, and a resync has to bring it."
      - alert: ReplicatorPeerStuck
        expr: repld_peer_unacknowledged_seconds > 5
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.peer }} takes what is sent and does not acknowledge it"
          description: "Its disk or its journal may hang: replctl status on {{ $labels.peer }}."
      - alert: ReplicatorFlapping
        expr: increase(repld_peer_connections_made_total[10m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the link from {{ $labels.node }} to {{ $labels.peer }} breaks again and again"
          description: "Look at the network: replctl check on both hosts."

      # Data at rest.
      - alert: ReplicatorLostBlocks
        expr: repld_lost_blocks_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: no node has a good copy of {{ $value }} blocks"
          description: "Reads of them fail; the log of {{ $labels.node }} names them. replctl explain lost-blocks."
      - alert: ReplicatorBadBlocks
        expr: increase(repld_bad_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a store of {{ $labels.node }} did not give back what was written to it"
          description: "See to that disk, also if all blocks were repaired."
      - alert: ReplicatorVerifiedLongAgo
        # The second part is for nodes of version 0.1, which report no deadline.
        expr: >-
          (
            max by (resource) (repld_verify_overdue_timestamp_seconds)
            or max by (resource) (repld_verify_clean_timestamp_seconds > 0) + 14 * 86400
          ) < time()
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: for two weeks or more no verification has found all copies sound and equal"
          description: "replctl status says what the last one came to."

      # Disks, memory and time.
      - alert: ReplicatorDiskFailures
        expr: increase(repld_disk_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the {{ $labels.file }} of {{ $labels.node }} fails"
          description: "The log of {{ $labels.node }} names the file."
      - alert: ReplicatorDiskSilent
        expr: repld_disk_silent_seconds > 0
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a disk of {{ $labels.node }} does not answer"
          description: "replctl status on {{ $labels.node }} names it."
      - alert: ReplicatorHangs
        expr: repld_data_thread_stalled_seconds > 2
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the data thread of {{ $labels.node }} does not move"
          description: "Look at the disks and the load of the host."
      - alert: ReplicatorJournalFills
        expr: repld_journal_used_bytes / repld_journal_size_bytes > 0.7
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the journal of {{ $labels.node }} is {{ $value | humanizePercentage }} full"
          description: "The stores are slower than the clients write."
      - alert: ReplicatorQueueFull
        expr: repld_queue_length / repld_queue_limit > 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.queue }} of {{ $labels.node }} is at its bound"
          description: "What comes on top waits, or is turned away."
      - alert: ReplicatorMemoryNotLocked
        expr: repld_memory_locked == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the memory of {{ $labels.node }} is not locked"
          description: "The kernel may swap the data path out: raise LimitMEMLOCK."
      - alert: ReplicatorCertificateEnds
        expr: repld_certificate_ends_timestamp_seconds > 0 and repld_certificate_ends_timestamp_seconds - time() < 31 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a certificate of {{ $labels.node }} ends within a month"
          description: "Without a new one no connection can be made from then on. replctl certs on {{ $labels.node }} says which, and what to type."
      - alert: ReplicatorSlowWrites
        expr: histogram_quantile(0.99, sum by (resource, volume, le) (rate(repld_request_duration_seconds_bucket{operation="write"}[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a write to {{ $labels.volume }} in a hundred takes {{ $value | humanizeDuration }}"
          description: "ReplicatorSlowJournal and ReplicatorSlowPeer say where the time goes."
      - alert: ReplicatorSlowJournal
        expr: histogram_quantile(0.99, sum by (resource, node, le) (rate(repld_disk_duration_seconds_bucket{file="journal",operation="write"}[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the journal of {{ $labels.node }} is slow"
          description: "One slow journal of three costs clients nothing, two do."
      - alert: ReplicatorSlowPeer
        expr: histogram_quantile(0.99, sum by (resource, peer, le) (rate(repld_peer_acknowledgement_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.peer }} acknowledges slowly"
          description: "The network to that peer, or its journal, is slow."
