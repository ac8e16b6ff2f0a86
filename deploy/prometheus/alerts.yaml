# Alert rules for QuorumQ. src/docs/operations/alerts.md explains each alert and what to do.
# The job must be named `quorumq`, as in prometheus.yaml. Test cases: alerts-test.yaml.
groups:
  - name: quorumq
    rules:
      - alert: QuorumQNodeDown
        expr: up{job="quorumq"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not responding to scrapes"

      - alert: QuorumQRestarts
        expr: changes(quorumq_process_start_time_seconds[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} was restarted repeatedly"

      - alert: QuorumQShardWithoutLeader
        expr: sum by (shard) (quorumq_raft_is_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "there is no leader for shard {{ $labels.shard }}: its writes fail with no_leader"

      - alert: QuorumQLeaderChanges
        expr: max by (shard) (increase(quorumq_raft_term[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "shard {{ $labels.shard }} changed its leader repeatedly"

      - alert: QuorumQNodesApart
        # Only for running nodes. QuorumQNodeDown covers the others.
        expr: >-
          max by (peer) (1 - quorumq_peer_connected) > 0
          and on (peer) label_replace(quorumq_node_info, "peer", "$1", "node", "(.*)")
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is running, but another node cannot reach it"

      - alert: QuorumQReplicaBehind
        expr: >-
          max by (shard) (quorumq_raft_commit_index)
          - on (shard) group_right () quorumq_raft_applied_index > 100000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is far behind in shard {{ $labels.shard }}"

      - alert: QuorumQUnderReplicated
        # Longer than the default placement.repairSeconds, so that a repair has had time.
        expr: min(quorumq_placement_shards_at_risk{reason="under_replicated"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} shards have fewer up-to-date voters than they should"

      - alert: QuorumQNoMargin
        # The best view counts, because a node that is cut off knows nothing of the others.
        expr: >-
          max(quorumq_placement_margin{failures="nodes"}) == 0
          and max(quorumq_placement_intended_margin{failures="nodes"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The next failure of a node stops a shard"

      - alert: QuorumQZoneAtRisk
        expr: >-
          min(quorumq_placement_shards_at_risk{reason="zone_majority"}) > 0
          and max(quorumq_placement_margin{failures="nodes"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} shards would not survive the loss of a zone"

      - alert: QuorumQMovesPending
        expr: max(quorumq_placement_moves{state="planned"}) > 0 and max(quorumq_placement_moves{state="running"}) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} moves of shards are planned, but none has run for an hour"

      - alert: QuorumQDiskReserve
        expr: quorumq_disk_free_bytes < 1.5 * quorumq_disk_reserve_bytes
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: low disk space, creates are or will soon be rejected"

      - alert: QuorumQSlowDisk
        expr: max by (about) (quorumq_health_warnings{kind="slow_disk"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: a synced write takes over 50 ms on average"

      - alert: QuorumQOldestTask
        # Not for tasks that a pause, a limit or an earlier task of their key holds back.
        expr: >-
          max by (tenant, queue) (quorumq_queue_oldest_ready_seconds
          unless min_over_time(quorumq_queue_claimable_tasks[5m]) == 0) > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.tenant }}/{{ $labels.queue }}: a task has been ready for over 15 minutes"

      - alert: QuorumQHungConsumer
        expr: max by (about) (quorumq_health_warnings{kind="hung_worker"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: a worker has held a task far longer than usual"

      - alert: QuorumQSlowNode
        expr: max by (about) (quorumq_health_warnings{kind="slow_node"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }} responds slowly to its peers"

      - alert: QuorumQWrongClock
        expr: max by (about) (quorumq_health_warnings{kind="wrong_clock"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: its clock differs from the other nodes by over a second"

      - alert: QuorumQClockSetBack
        expr: max by (about) (quorumq_health_warnings{kind="clock_set_back"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: the clock is before an earlier write"

      - alert: QuorumQLeasesExpire
        expr: max by (about) (quorumq_health_warnings{kind="lost_leases"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: leases are expiring because workers crash or do not renew them"

      - alert: QuorumQMissingLimit
        expr: max by (about) (quorumq_health_warnings{kind="missing_limit"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: the queue names a limit that does not exist"

      - alert: QuorumQFailedTasks
        # The second part is for new queues: delta is 0 if the first sample already has failed tasks.
        expr: >-
          sum by (tenant, queue) (delta(quorumq_queue_tasks{state="failed"}[15m])) > 0
          or (sum by (tenant, queue) (quorumq_queue_tasks{state="failed"}) > 0)
          unless sum by (tenant, queue) (quorumq_queue_tasks{state="failed"} offset 15m)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.tenant }}/{{ $labels.queue }}: tasks have failed"

      - alert: QuorumQAttemptsFail
        # Every replica counts each event, hence the max. A series that is under ten minutes old
        # counts in full, because its first sample may already include the failures.
        expr: >-
          sum by (tenant, queue) (max by (shard, tenant, queue, event) (
            quorumq_queue_events_total{event=~"nacked|lease_expired"}
              unless quorumq_queue_events_total offset 10m
            or increase(quorumq_queue_events_total{event=~"nacked|lease_expired"}[10m])
          )) >= 5
          > 4 * sum by (tenant, queue) (max by (shard, tenant, queue) (
            quorumq_queue_events_total{event="completed"} unless quorumq_queue_events_total offset 10m
            or increase(quorumq_queue_events_total{event="completed"}[10m])
          ))
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.tenant }}/{{ $labels.queue }}: most attempts fail"

      - alert: QuorumQServerErrors
        expr: sum by (instance) (rate(quorumq_http_requests_total{class="5xx"}[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is returning server errors"

      - alert: QuorumQEventLoop
        expr: quorumq_event_loop_delay_seconds{stat="p99"} > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: event loop delay exceeds 200 ms"

      - alert: QuorumQElectionsChange
        expr: sum(max by (shard) (increase(quorumq_election_changes[10m]))) > 3 * sum(max by (shard) (quorumq_elections_held)) + 20
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "election holders change repeatedly because renewals arrive too late"

      - alert: QuorumQUnownedResources
        expr: sum(max by (shard) (quorumq_resources_unowned)) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "resources have no owner: their group has no members, or all are at their cap"

      - alert: QuorumQOldFencingTokens
        expr: sum(max by (shard) (increase(quorumq_old_fencing_tokens[10m]))) > 20
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "former holders are using stale fencing tokens: they stall for longer than their TTL"

      - alert: QuorumQScheduleLate
        expr: max by (shard) (quorumq_schedule_late_seconds) > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "shard {{ $labels.shard }}: a scheduled run is over a minute late"

      - alert: QuorumQScheduleMissed
        expr: max by (shard) (increase(quorumq_schedule_missed[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "shard {{ $labels.shard }}: schedules skipped missed runs"

      - alert: QuorumQCertificateEnds
        expr: max by (about) (quorumq_health_warnings{kind="expiring_certificate"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: the TLS certificate is about to expire"

      - alert: QuorumQOutboxLag
        expr: max by (job) (quorumq_outbox_lag_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: committed tasks are waiting in the outbox"

      - alert: QuorumQOutboxRefused
        expr: max by (job) (quorumq_outbox_refused_rows) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} rows of the outbox were refused"

      - alert: QuorumQHealthWarning
        expr: >-
          max by (kind, about) (quorumq_health_warnings{kind=~"low_memory|connection_limit|foreign_cluster|diverged_replica|unlisted_store|unreachable_node|unreachable_issuer|failing_webhooks|late_schedule|blocked_schedule|unapplied_definition|full_pool|full_quota|undelivered_settings|blocked_keys|dead_node|stuck_move"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }}: {{ $labels.kind }}; quorumq status has the details"
