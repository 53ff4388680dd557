# Cases that three servers on one machine can't show. Run them with `promtool test rules monitoring/alerts.test.yml`.
rule_files: [alerts.yml]
tests:
  - name: a healthy cluster beside another program that is down
    interval: 1m
    input_series:
      - {series: 'up{job="quorate-a"}', values: 1x20}
      - {series: 'queue_raft_is_leader{job="quorate-a"}', values: 1x20}
      - {series: 'up{job="node"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: one of two clusters has never answered
    interval: 1m
    input_series:
      - {series: 'up{job="quorate-a"}', values: 1x20}
      - {series: 'queue_raft_is_leader{job="quorate-a"}', values: 1x20}
      - {series: 'up{job="quorate-b"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateNoLeader", job="quorate-b"}', value: 1}
  - name: one of two clusters, with any name, disappears
    interval: 1m
    input_series:
      - {series: 'up{job="quorate-a"}', values: 1x20}
      - {series: 'queue_raft_is_leader{job="quorate-a"}', values: 1x20}
      - {series: 'queue_raft_is_leader{job="jobs"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateNoLeader", job="jobs"}', value: 1}
  - name: the only cluster goes down
    interval: 1m
    input_series:
      - {series: 'up{job="quorate"}', values: 1 1 0x18}
      - {series: 'queue_raft_is_leader{job="quorate"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateNoLeader", job="quorate"}', value: 1}
  - name: no cluster is scraped at all
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateNoLeader"}', value: 1}
  - name: a critical problem fires its own alert once, and not the catch-all
    interval: 1m
    input_series:
      - {series: 'queue_raft_is_leader{job="quorate"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="replicas_differ"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="two_clusters"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="stalled"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="payload_damaged"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="connections_full"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="overloaded"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n2", code="stalled"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n3", code="no_cluster"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, severity, code) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="QuorateReplicasDiffer", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateTwoClusters", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateStalled", severity="critical"}', value: 1}
      - expr: count by (alertname, severity, code) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateReplicasDiffer", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateTwoClusters", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateStalled", severity="critical"}', value: 1}
          - {labels: '{alertname="QuoratePayloadDamaged", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateConnectionsFull", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateOverloaded", severity="warning"}', value: 1}
          - {labels: '{alertname="QuorateServerUnavailable", severity="critical"}', value: 1}
  - name: a lasting problem without a rule of its own fires the catch-all
    interval: 1m
    input_series:
      - {series: 'queue_raft_is_leader{job="quorate"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="clock_off"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="of_a_later_release"}', values: 1x20}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="no_leader"}', values: 0 1 1 0x17}
      - {series: 'queue_troubles{job="quorate", instance="n1", code="stalled"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, severity, code) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname, severity, code) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateProblem", severity="warning", code="clock_off"}', value: 1}
          - {labels: '{alertname="QuorateProblem", severity="warning", code="of_a_later_release"}', value: 1}
  - name: one server's backup counts for its cluster even after that server is gone, and a cluster without backups gets 26 hours
    interval: 5m
    input_series:
      - {series: 'queue_last_backup_timestamp_seconds{job="stopped", instance="n1"}', values: 0x11 3600x6 stale}
      - {series: 'queue_last_backup_timestamp_seconds{job="stopped", instance="n2"}', values: 0x340}
      - {series: 'queue_last_backup_timestamp_seconds{job="stopped", instance="n3"}', values: 60x340}
      - {series: 'queue_last_backup_timestamp_seconds{job="daily", instance="n1"}', values: 0x299 90000x40}
      - {series: 'queue_last_backup_timestamp_seconds{job="daily", instance="n2"}', values: 0x340}
      - {series: 'queue_last_backup_timestamp_seconds{job="never", instance="n1"}', values: 0x340}
      - {series: 'queue_last_backup_timestamp_seconds{job="new", instance="n1"}', values: _x200 0x140}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="QuorateBackupOld"})
        eval_time: 25h
        exp_samples: []
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="QuorateBackupOld"})
        eval_time: 26h30m
        exp_samples:
          - {labels: '{job="never"}', value: 1}
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="QuorateBackupOld"})
        eval_time: 27h30m
        exp_samples:
          - {labels: '{job="never"}', value: 1}
          - {labels: '{job="stopped"}', value: 1}
  - name: dropped failed jobs fire for an hour, and restarts and new servers don't
    interval: 5m
    input_series:
      - {series: 'queue_dead_letters_dropped{job="a", instance="n1"}', values: 5x23 9x36}
      - {series: 'queue_dead_letters_dropped{job="a", instance="n2"}', values: 5x23 9x36}
      - {series: 'queue_dead_letters_dropped{job="b", instance="n1"}', values: 7x12 0 7x47}
      - {series: 'queue_dead_letters_dropped{job="c", instance="n1"}', values: 7x60}
      - {series: 'queue_dead_letters_dropped{job="c", instance="n2"}', values: _x14 0 7x45}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="QuorateFailedJobsDropped"})
        eval_time: 1h50m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="QuorateFailedJobsDropped"})
        eval_time: 2h7m
        exp_samples:
          - {labels: '{job="a"}', value: 1}
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="QuorateFailedJobsDropped"})
        eval_time: 3h30m
        exp_samples: []
  - name: a filling memory pages in its last hour
    interval: 1m
    input_series:
      - {series: 'queue_raft_is_leader{job="quorate"}', values: 1x20}
      - {series: 'queue_full_in_seconds{job="quorate", code="memory_filling"}', values: 4200-60x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="QuorateFullSoon"}', value: 1}
