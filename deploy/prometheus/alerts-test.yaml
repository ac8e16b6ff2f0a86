# Test cases for alerts.yaml: `promtool test rules alerts-test.yaml`. Each alert has a case in which it
# fires and one in which it does not.
rule_files:
  - alerts.yaml

evaluation_interval: 30s

tests:
  - name: three healthy nodes
    interval: 30s
    input_series:
      - { series: 'up{job="quorumq",instance="n1"}', values: "1x120" }
      - { series: 'quorumq_process_start_time_seconds{instance="n1"}', values: "1700000000x120" }
      - { series: 'quorumq_raft_is_leader{instance="n1",shard="0"}', values: "1x120" }
      - { series: 'quorumq_raft_is_leader{instance="n2",shard="0"}', values: "0x120" }
      - { series: 'quorumq_raft_term{instance="n1",shard="0"}', values: "2x60 3x60" }
      - { series: 'quorumq_raft_commit_index{instance="n1",shard="0"}', values: "1000+5000x120" }
      - { series: 'quorumq_raft_applied_index{instance="n1",shard="0"}', values: "990+5000x120" }
      - { series: 'quorumq_raft_applied_index{instance="n2",shard="0"}', values: "500+5000x120" }
      - { series: 'quorumq_disk_free_bytes{instance="n1"}', values: "50000000000x120" }
      - { series: 'quorumq_disk_reserve_bytes{instance="n1"}', values: "5000000000x120" }
      - series: 'quorumq_queue_oldest_ready_seconds{instance="n1",shard="0",tenant="acme",queue="mail"}'
        values: "600x120"
      - series: 'quorumq_queue_tasks{instance="n1",shard="0",tenant="acme",queue="mail",state="failed"}'
        values: "7x60 3x60"
      - { series: 'quorumq_http_requests_total{instance="n1",class="5xx"}', values: "0+10x120" }
      - { series: 'quorumq_event_loop_delay_seconds{instance="n1",stat="p99"}', values: "0.02x120" }
      - { series: 'quorumq_event_loop_delay_seconds{instance="n1",stat="max"}', values: "3x120" }
    alert_rule_test:
      - { eval_time: 55m, alertname: QuorumQNodeDown }
      - { eval_time: 55m, alertname: QuorumQRestarts }
      - { eval_time: 55m, alertname: QuorumQShardWithoutLeader }
      - { eval_time: 55m, alertname: QuorumQLeaderChanges }
      - { eval_time: 55m, alertname: QuorumQReplicaBehind }
      - { eval_time: 55m, alertname: QuorumQDiskReserve }
      - { eval_time: 55m, alertname: QuorumQSlowDisk }
      - { eval_time: 55m, alertname: QuorumQOldestTask }
      - { eval_time: 35m, alertname: QuorumQFailedTasks }
      - { eval_time: 55m, alertname: QuorumQServerErrors }
      - { eval_time: 55m, alertname: QuorumQEventLoop }

  - name: one of three nodes is down, and the cluster still works
    interval: 30s
    input_series:
      - { series: 'up{job="quorumq",instance="n1"}', values: "1x20" }
      - { series: 'up{job="quorumq",instance="n2"}', values: "1x10 0x10" }
      - { series: 'up{job="other",instance="n2"}', values: "0x20" }
    alert_rule_test:
      - { eval_time: 5m, alertname: QuorumQNodeDown }
      - eval_time: 8m
        alertname: QuorumQNodeDown
        exp_alerts:
          - exp_labels: { severity: critical, job: quorumq, instance: n2 }
            exp_annotations: { summary: "n2 is not responding to scrapes" }

  - name: a node in a crash loop
    interval: 1m
    input_series:
      - series: 'quorumq_process_start_time_seconds{instance="n1"}'
        values: "1700000000x5 1700000400x5 1700000800x5 1700001200x5"
    alert_rule_test:
      - { eval_time: 13m, alertname: QuorumQRestarts }
      - eval_time: 20m
        alertname: QuorumQRestarts
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1 }
            exp_annotations: { summary: "n1 was restarted repeatedly" }

  - name: shard 1 lost its majority, shard 0 changed its leader within a scrape
    interval: 15s
    input_series:
      - { series: 'quorumq_raft_is_leader{instance="n1",shard="0"}', values: "1x8 0x32" }
      - { series: 'quorumq_raft_is_leader{instance="n2",shard="0"}', values: "0x9 1x31" }
      - { series: 'quorumq_raft_is_leader{instance="n1",shard="1"}', values: "1x8 0x32" }
      - { series: 'quorumq_raft_is_leader{instance="n2",shard="1"}', values: "0x40" }
    alert_rule_test:
      - { eval_time: 2m, alertname: QuorumQShardWithoutLeader }
      - eval_time: 5m
        alertname: QuorumQShardWithoutLeader
        exp_alerts:
          - exp_labels: { severity: critical, shard: "1" }
            exp_annotations:
              summary: "there is no leader for shard 1: its writes fail with no_leader"

  - name: repeated elections
    interval: 1m
    input_series:
      - { series: 'quorumq_raft_term{instance="n1",shard="0"}', values: "2+1x20" }
      - { series: 'quorumq_raft_term{instance="n1",shard="1"}', values: "2x20" }
    alert_rule_test:
      - eval_time: 16m
        alertname: QuorumQLeaderChanges
        exp_alerts:
          - exp_labels: { severity: warning, shard: "0" }
            exp_annotations: { summary: "shard 0 changed its leader repeatedly" }

  - name: a replica that is slower than its shard
    interval: 1m
    input_series:
      - { series: 'quorumq_raft_commit_index{instance="n1",shard="0"}', values: "0+200000x20" }
      - { series: 'quorumq_raft_commit_index{instance="n2",shard="0"}', values: "0+100000x20" }
      - { series: 'quorumq_raft_applied_index{instance="n1",shard="0"}', values: "0+200000x20" }
      - { series: 'quorumq_raft_applied_index{instance="n2",shard="0"}', values: "0+100000x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQReplicaBehind }
      - eval_time: 10m
        alertname: QuorumQReplicaBehind
        exp_alerts:
          - exp_labels: { severity: warning, instance: n2, shard: "0" }
            exp_annotations: { summary: "n2 is far behind in shard 0" }

  - name: a disk that fills up
    interval: 1m
    input_series:
      - { series: 'quorumq_disk_free_bytes{instance="n1"}', values: "10e9-1e9x9" }
      - { series: 'quorumq_disk_reserve_bytes{instance="n1"}', values: "4e9x9" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQDiskReserve }
      - eval_time: 6m
        alertname: QuorumQDiskReserve
        exp_alerts:
          - exp_labels: { severity: critical, instance: n1 }
            exp_annotations: { summary: "n1: low disk space, creates are or will soon be rejected" }

  - name: health warnings for a hung worker, a slow node, a slow disk and an incorrect clock
    interval: 1m
    input_series:
      - series: 'quorumq_health_warnings{instance="n1",kind="hung_worker",about="acme/mail"}'
        values: "_x5 1x20"
      - { series: 'quorumq_health_warnings{instance="n1",kind="slow_node",about="n3"}', values: "_x5 1x20" }
      - { series: 'quorumq_health_warnings{instance="n2",kind="slow_node",about="n3"}', values: "_x5 1x20" }
      - { series: 'quorumq_health_warnings{instance="n2",kind="slow_disk",about="n2"}', values: "_x5 1x20" }
      - { series: 'quorumq_health_warnings{instance="n1",kind="wrong_clock",about="n2"}', values: "_x5 1x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQHungConsumer }
      - { eval_time: 4m, alertname: QuorumQSlowNode }
      - { eval_time: 4m, alertname: QuorumQSlowDisk }
      - eval_time: 8m
        alertname: QuorumQHungConsumer
        exp_alerts:
          - exp_labels: { severity: warning, about: acme/mail }
            exp_annotations:
              summary: "acme/mail: a worker has held a task far longer than usual"
      - eval_time: 8m
        alertname: QuorumQSlowNode
        exp_alerts:
          - exp_labels: { severity: warning, about: n3 }
            exp_annotations: { summary: "n3 responds slowly to its peers" }
      - eval_time: 8m
        alertname: QuorumQSlowDisk
        exp_alerts:
          - exp_labels: { severity: warning, about: n2 }
            exp_annotations: { summary: "n2: a synced write takes over 50 ms on average" }

      - { eval_time: 4m, alertname: QuorumQWrongClock }
      - eval_time: 8m
        alertname: QuorumQWrongClock
        exp_alerts:
          - exp_labels: { severity: warning, about: n2 }
            exp_annotations: { summary: "n2: its clock differs from the other nodes by over a second" }

  - name: a clock that was set back
    interval: 30s
    input_series:
      - { series: 'quorumq_health_warnings{kind="clock_set_back",about="n1"}', values: "1x4" }
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorumQClockSetBack
        exp_alerts:
          - exp_labels: { severity: warning, about: n1 }
            exp_annotations: { summary: "n1: the clock is before an earlier write" }
      - { eval_time: 10m, alertname: QuorumQClockSetBack }

  - name: two running nodes that cannot reach each other, and one that is down
    interval: 30s
    input_series:
      - { series: 'quorumq_node_info{instance="a",node="n1",version="1"}', values: "1x20" }
      - { series: 'quorumq_node_info{instance="b",node="n2",version="1"}', values: "1x20" }
      - { series: 'quorumq_peer_connected{instance="a",peer="n2"}', values: "1x4 0x16" }
      - { series: 'quorumq_peer_connected{instance="a",peer="n3"}', values: "0x20" }
      - { series: 'quorumq_peer_connected{instance="b",peer="n1"}', values: "1x20" }
    alert_rule_test:
      - { eval_time: 2m, alertname: QuorumQNodesApart }
      - eval_time: 5m
        alertname: QuorumQNodesApart
        exp_alerts:
          - exp_labels: { severity: warning, peer: n2 }
            exp_annotations: { summary: "n2 is running, but another node cannot reach it" }

  - name: a queue without workers, as all replicas report
    interval: 1m
    input_series:
      - series: 'quorumq_queue_oldest_ready_seconds{instance="n1",shard="0",tenant="acme",queue="mail"}'
        values: "0+60x40"
      - series: 'quorumq_queue_oldest_ready_seconds{instance="n2",shard="0",tenant="acme",queue="mail"}'
        values: "0+60x40"
      - series: 'quorumq_queue_oldest_ready_seconds{instance="n1",shard="0",tenant="acme",queue="sms"}'
        values: "2x40"
      - series: 'quorumq_queue_oldest_ready_seconds{instance="n1",shard="0",tenant="acme",queue="paused"}'
        values: "0+60x40"
      - series: 'quorumq_queue_claimable_tasks{instance="n1",shard="0",tenant="acme",queue="paused"}'
        values: "0x40"
      - series: 'quorumq_queue_claimable_tasks{instance="n1",shard="0",tenant="acme",queue="mail"}'
        values: "7x40"
    alert_rule_test:
      - { eval_time: 18m, alertname: QuorumQOldestTask }
      - eval_time: 25m
        alertname: QuorumQOldestTask
        exp_alerts:
          - exp_labels: { severity: warning, tenant: acme, queue: mail }
            exp_annotations: { summary: "acme/mail: a task has been ready for over 15 minutes" }

  - name: workers that lose their leases
    interval: 1m
    input_series:
      - series: 'quorumq_health_warnings{instance="n1",kind="lost_leases",about="acme/mail"}'
        values: "_x5 1x20"
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQLeasesExpire }
      - eval_time: 8m
        alertname: QuorumQLeasesExpire
        exp_alerts:
          - exp_labels: { severity: warning, about: acme/mail }
            exp_annotations:
              summary: "acme/mail: leases are expiring because workers crash or do not renew them"

  - name: a queue under a limit that does not exist
    interval: 1m
    input_series:
      - series: 'quorumq_health_warnings{instance="n1",kind="missing_limit",about="acme/mail"}'
        values: "1x20"
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQMissingLimit }
      - eval_time: 8m
        alertname: QuorumQMissingLimit
        exp_alerts:
          - exp_labels: { severity: warning, about: acme/mail }
            exp_annotations: { summary: "acme/mail: the queue names a limit that does not exist" }

  - name: tasks that fail
    interval: 1m
    input_series:
      - series: 'quorumq_queue_tasks{instance="n1",shard="0",tenant="acme",queue="mail",state="failed"}'
        values: "0x5 1+1x20"
      - series: 'quorumq_queue_tasks{instance="n1",shard="0",tenant="acme",queue="mail",state="ready"}'
        values: "0+9x25"
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQFailedTasks }
      - eval_time: 10m
        alertname: QuorumQFailedTasks
        exp_alerts:
          - exp_labels: { severity: warning, tenant: acme, queue: mail }
            exp_annotations: { summary: "acme/mail: tasks have failed" }

  - name: a queue whose tasks have failed when it is first seen
    interval: 1m
    input_series:
      - series: 'quorumq_queue_tasks{instance="n1",shard="0",tenant="acme",queue="payouts",state="failed"}'
        values: "_x5 5x40"
    alert_rule_test:
      - eval_time: 8m
        alertname: QuorumQFailedTasks
        exp_alerts:
          - exp_labels: { severity: warning, tenant: acme, queue: payouts }
            exp_annotations: { summary: "acme/payouts: tasks have failed" }
      - { eval_time: 30m, alertname: QuorumQFailedTasks }

  - name: queues whose attempts mostly fail, and one with failures among successes
    interval: 1m
    input_series:
      - series: 'quorumq_queue_events_total{instance="n1",shard="0",tenant="acme",queue="invoices",event="lease_expired"}'
        values: "_x15 300x30"
      - series: 'quorumq_queue_events_total{instance="n1",shard="0",tenant="acme",queue="invoices",event="completed"}'
        values: "_x15 0x30"
      - series: 'quorumq_queue_events_total{instance="n1",shard="0",tenant="acme",queue="sync",event="nacked"}'
        values: "0x15 0+10x5 50x25"
      - series: 'quorumq_queue_events_total{instance="n1",shard="0",tenant="acme",queue="sync",event="completed"}'
        values: "9x45"
      - series: 'quorumq_queue_events_total{instance="n1",shard="0",tenant="acme",queue="mail",event="nacked"}'
        values: "0+10x45"
      - series: 'quorumq_queue_events_total{instance="n1",shard="0",tenant="acme",queue="mail",event="completed"}'
        values: "0+100x45"
    alert_rule_test:
      - { eval_time: 14m, alertname: QuorumQAttemptsFail }
      - eval_time: 21m
        alertname: QuorumQAttemptsFail
        exp_alerts:
          - exp_labels: { severity: warning, tenant: acme, queue: invoices }
            exp_annotations: { summary: "acme/invoices: most attempts fail" }
          - exp_labels: { severity: warning, tenant: acme, queue: sync }
            exp_annotations: { summary: "acme/sync: most attempts fail" }
      - { eval_time: 40m, alertname: QuorumQAttemptsFail }

  - name: server errors and client errors
    interval: 1m
    input_series:
      - { series: 'quorumq_http_requests_total{instance="n1",class="5xx"}', values: "0+120x20" }
      - { series: 'quorumq_http_requests_total{instance="n2",class="5xx"}', values: "0+30x20" }
      - { series: 'quorumq_http_requests_total{instance="n2",class="4xx"}', values: "0+9000x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQServerErrors }
      - eval_time: 12m
        alertname: QuorumQServerErrors
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1 }
            exp_annotations: { summary: "n1 is returning server errors" }

  - name: an event loop that is always late
    interval: 1m
    input_series:
      - { series: 'quorumq_event_loop_delay_seconds{instance="n1",stat="p99"}', values: "0.5x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQEventLoop }
      - eval_time: 8m
        alertname: QuorumQEventLoop
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1, stat: p99 }
            exp_annotations: { summary: "n1: event loop delay exceeds 200 ms" }

  - name: elections whose holders change repeatedly
    interval: 1m
    input_series:
      - { series: 'quorumq_elections_held{instance="n1",shard="0"}', values: "5x40" }
      - { series: 'quorumq_election_changes{instance="n1",shard="0"}', values: "0+10x40" }
    alert_rule_test:
      - { eval_time: 5m, alertname: QuorumQElectionsChange }
      - eval_time: 35m
        alertname: QuorumQElectionsChange
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "election holders change repeatedly because renewals arrive too late"

  - name: resources without an owner
    interval: 1m
    input_series:
      - { series: 'quorumq_resources_unowned{instance="n1",shard="0"}', values: "0x5 3x20" }
    alert_rule_test:
      - { eval_time: 8m, alertname: QuorumQUnownedResources }
      - eval_time: 15m
        alertname: QuorumQUnownedResources
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "resources have no owner: their group has no members, or all are at their cap"

  - name: requests with stale fencing tokens
    interval: 1m
    input_series:
      - { series: 'quorumq_old_fencing_tokens{instance="n1",shard="0"}', values: "0x5 0+10x30" }
    alert_rule_test:
      - { eval_time: 5m, alertname: QuorumQOldFencingTokens }
      - eval_time: 30m
        alertname: QuorumQOldFencingTokens
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "former holders are using stale fencing tokens: they stall for longer than their TTL"

  - name: a schedule that is late, and one that skipped runs
    interval: 1m
    input_series:
      - { series: 'quorumq_schedule_late_seconds{instance="n1",shard="0"}', values: "0x5 90x10" }
      - { series: 'quorumq_schedule_missed{instance="n1",shard="0"}', values: "0x5 1x30" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQScheduleLate }
      - eval_time: 9m
        alertname: QuorumQScheduleLate
        exp_alerts:
          - exp_labels: { severity: warning, shard: "0" }
            exp_annotations: { summary: "shard 0: a scheduled run is over a minute late" }
      - { eval_time: 4m, alertname: QuorumQScheduleMissed }
      - eval_time: 9m
        alertname: QuorumQScheduleMissed
        exp_alerts:
          - exp_labels: { severity: warning, shard: "0" }
            exp_annotations:
              summary: "shard 0: schedules skipped missed runs"

  - name: webhooks that keep failing, and a node that is unreachable during its restart
    interval: 1m
    input_series:
      - series: 'quorumq_health_warnings{instance="n1",kind="failing_webhooks",about="acme/$webhook"}'
        values: "1x20"
      - series: 'quorumq_health_warnings{instance="n1",kind="unreachable_node",about="n2"}'
        values: "1x2 stale"
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQHealthWarning }
      - eval_time: 6m
        alertname: QuorumQHealthWarning
        exp_alerts:
          - exp_labels: { severity: warning, kind: failing_webhooks, about: acme/$webhook }
            exp_annotations:
              summary: "acme/$webhook: failing_webhooks; quorumq status has the details"

  - name: a certificate that is about to expire
    interval: 1m
    input_series:
      - series: 'quorumq_health_warnings{instance="n1",kind="expiring_certificate",about="n1"}'
        values: "_x5 1x20"
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQCertificateEnds }
      - eval_time: 8m
        alertname: QuorumQCertificateEnds
        exp_alerts:
          - exp_labels: { severity: warning, about: n1 }
            exp_annotations:
              summary: "n1: the TLS certificate is about to expire"

  - name: a voter is behind, and later a zone is drained
    interval: 1m
    input_series:
      - { series: 'quorumq_placement_margin{instance="n1",failures="nodes"}', values: "0x10 1x50" }
      - { series: 'quorumq_placement_intended_margin{instance="n1",failures="nodes"}', values: "1x60" }
      - { series: 'quorumq_placement_shards_at_risk{instance="n1",reason="zone_majority"}', values: "4x60" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorumQNoMargin }
      - eval_time: 6m
        alertname: QuorumQNoMargin
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "The next failure of a node stops a shard"
      - { eval_time: 12m, alertname: QuorumQNoMargin }
      - { eval_time: 35m, alertname: QuorumQZoneAtRisk }
      - eval_time: 45m
        alertname: QuorumQZoneAtRisk
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "4 shards would not survive the loss of a zone"

  - name: a node is lost while moves are paused
    interval: 1m
    input_series:
      - { series: 'quorumq_placement_shards_at_risk{instance="n1",reason="under_replicated"}', values: "4x90" }
      - { series: 'quorumq_placement_moves{instance="n1",state="planned"}', values: "4x90" }
      - { series: 'quorumq_placement_moves{instance="n1",state="running"}', values: "1x10 0x80" }
    alert_rule_test:
      - { eval_time: 25m, alertname: QuorumQUnderReplicated }
      - eval_time: 35m
        alertname: QuorumQUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "4 shards have fewer up-to-date voters than they should"
      - { eval_time: 65m, alertname: QuorumQMovesPending }
      - eval_time: 75m
        alertname: QuorumQMovesPending
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "4 moves of shards are planned, but none has run for an hour"

  - name: a relay falls behind, and then refuses rows
    interval: 1m
    input_series:
      - { series: 'quorumq_outbox_lag_seconds{job="shop"}', values: "0+60x10" }
      - { series: 'quorumq_outbox_refused_rows{job="shop"}', values: "0x5 2x5" }
    alert_rule_test:
      - { eval_time: 3m, alertname: QuorumQOutboxLag }
      - { eval_time: 3m, alertname: QuorumQOutboxRefused }
      - eval_time: 8m
        alertname: QuorumQOutboxLag
        exp_alerts:
          - exp_labels: { severity: warning, job: shop }
            exp_annotations:
              summary: "shop: committed tasks are waiting in the outbox"
      - eval_time: 8m
        alertname: QuorumQOutboxRefused
        exp_alerts:
          - exp_labels: { severity: warning, job: shop }
            exp_annotations:
              summary: "shop: 2 rows of the outbox were refused"
