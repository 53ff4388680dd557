# Alerts for Prometheus, for faults that a person should fix at once, or within a day (`warning`).
# docs/metrics.md says how to use this file, and `monitoring/try` checks the alerts against a real cluster.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        # The other parts are for a cluster of which no server answers: a job with the usual name, a job of any name that
        # answered within a day, and no job at all.
        expr: >-
          sum by (job) (queue_raft_is_leader) == 0
          or max by (job) (up{job=~"quorate.*"}) == 0
          or (max by (job) (last_over_time(queue_raft_is_leader[1d])) unless max by (job) (queue_raft_is_leader))
          or (absent(last_over_time(queue_raft_is_leader[1d])) unless on () up{job=~"quorate.*"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The queue has no leader, so all its requests wait or fail.
          description: >-
            Start the servers that are down, with their data directories. If they run, `queue status --addr` each of them
            says what is wrong. If nothing is, Prometheus can't scrape them: check its token and its CA file.
      - alert: QuorateReplicasDiffer
        expr: max by (job) (queue_troubles{code="replicas_differ"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Servers of the queue have different data, and acknowledged jobs may be missing.
          description: >-
            Don't delete any data directory, because it may have the only copy of those jobs. `queue status` names the server and
            the recovery steps.
      - alert: QuorateTwoClusters
        expr: max by (job) (queue_troubles{code="two_clusters"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Two clusters run with the same name and key, so clients may see different jobs.
          description: >-
            `queue status` names the servers. Decide which cluster has the right data, and stop the other cluster.
      - alert: QuorateStalled
        expr: max by (job) (queue_troubles{code="stalled"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A server of the queue has waiting work, but makes no progress.
          description: >-
            `queue status` names the server and the stage that is stalled. Check its disk, and whether the network between the
            servers loses large packets.
      - alert: QuoratePayloadDamaged
        expr: max by (job, instance) (queue_troubles{code="payload_damaged"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A job's payload is damaged on {{ $labels.instance }}, so the job can't run and backups fail.
          description: >-
            `queue status --addr {{ $labels.instance }}` names the job and the fix.
      - alert: QuorateConnectionsFull
        expr: max by (job, instance) (queue_troubles{code="connections_full"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The server {{ $labels.instance }} is at its connection limit, and refuses requests on new connections.
          description: >-
            Raise its `max_connections` and its limit of open files, or run fewer clients.
      - alert: QuorateOverloaded
        expr: max by (job, instance) (queue_troubles{code="overloaded"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Adds or new connections wait for CPU time at the server {{ $labels.instance }}.
          description: >-
            Make producers reuse their connections and add jobs in batches, or give the server more CPU.
      - alert: QuorateServerUnavailable
        expr: max by (job, instance) (queue_troubles{code=~"log_failed|no_cluster|no_vote|no_leader|log_outdated"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The server {{ $labels.instance }} runs, but can't serve requests.
          description: >-
            `queue status --addr {{ $labels.instance }}` names the cause and the fix.
      - alert: QuorateVoterDown
        expr: max by (job) (queue_troubles{code="voter_lagging"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A server of the queue has been down, unreachable or behind for 5 minutes.
          description: >-
            The queue still works, but the next failure may stop it. `queue status` names the server and the command that
            brings it back.
      - alert: QuorateQueueUnattended
        expr: max by (job) (queue_troubles{code="queue_unattended"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Jobs wait, and no worker takes them.
          description: >-
            `queue status` names the queue. Start its workers; if they run, `queue why --queue QUEUE` says why they don't get
            its jobs.
      - alert: QuorateJobsFailing
        # In 10 minutes, more than 5 attempts failed or were lost beyond the number of completed jobs.
        expr: >-
          max by (job, queue) (increase(queue_attempts_failed_total[10m]) + increase(queue_attempts_lost_total[10m]))
          > max by (job, queue) (increase(queue_jobs_completed_total[10m])) + 5
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Most attempts at jobs of queue {{ $labels.queue }} fail.
          description: >-
            `queue errors {{ $labels.queue }}` shows the errors. `queue pause {{ $labels.queue }}` keeps further jobs from
            failing while you fix the workers.
      - alert: QuorateDisk
        expr: max by (job, code) (queue_troubles{code=~"disk_short|disk_slow"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            The disk of a server of the queue is {{ if eq $labels.code "disk_slow" }}slow{{ else }}nearly full{{ end }}.
          description: >-
            `queue status` names the server. New jobs are refused while the smallest disk has no room for them, and every
            change is slow while most disks are.
      - alert: QuorateMemory
        expr: max by (job) (queue_troubles{code="memory_short"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A server of the queue is short of memory, so new jobs are refused.
          description: >-
            `queue status` names the server and the ways out: discard or cancel jobs, give the server more memory, or remove it from
            the cluster.
      - alert: QuorateFullSoon
        expr: min by (job, code) (queue_full_in_seconds) < 3600
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            The {{ if eq $labels.code "disk_filling" }}disk{{ else }}memory{{ end }} of a server of the queue will be full in
            about {{ $value | humanizeDuration }}.
          description: >-
            New jobs will then be refused. `queue status` says what is growing, and how to stop it. If it doesn't, ask each
            server with `queue status --addr`.
      - alert: QuorateExpiring
        expr: max by (job, code) (queue_troubles{code=~"token_expiring|certificate_expiring"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.code "token_expiring" }}An access token that is in use{{ else }}The certificate for browsers{{ end }}
            expires soon.
          description: >-
            `queue status` names it, and says how to replace it.
      - alert: QuorateNextStartFails
        expr: max by (job, instance, code) (queue_troubles{code=~"settings_unusable|certificate_unusable"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The server {{ $labels.instance }} can't use its settings, keys or certificate as they are now.
          description: >-
            Don't restart it yet. `queue status --addr {{ $labels.instance }}` names the file and its fault.
      - alert: QuorateBackupOld
        # Only the server that sent a backup knows it, and that server may be gone by now. A cluster without any backup gets the
        # same 26 hours from its first scrape.
        expr: >-
          time() - max by (job) (max_over_time(queue_last_backup_timestamp_seconds[26h])) > 26 * 3600
          and on (job) (
          max_over_time(queue_last_backup_timestamp_seconds[26h]) > 0
          or max_over_time(queue_last_backup_timestamp_seconds[1d] offset 26h)
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The queue has had no complete backup for 26 hours.
          description: >-
            Check the job that runs `queue backup`. If you back up less often than daily, raise the times in this rule.
      - alert: QuorateFailedJobsDropped
        # The value is replicated, and a restarted server counts up to it again. So `increase` would report every restart.
        expr: >-
          max by (job) (queue_dead_letters_dropped)
          > max by (job) (max_over_time(queue_dead_letters_dropped[1h] offset 1h))
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The queue has deleted failed jobs in the last hour, because it retains too many. They can't be retried.
          description: >-
            `queue errors` shows why jobs fail. Retry or discard them, or raise or remove the limits with `queue dead-letters`.
      - alert: QuorateProblem
        # Every code that no rule above selects, including those of later releases.
        expr: >-
          max by (job, code) (queue_troubles{
          code!~"replicas_differ|two_clusters|stalled|payload_damaged|connections_full|voter_lagging|queue_unattended",
          code!~"log_failed|no_cluster|no_vote|no_leader|log_outdated|overloaded",
          code!~"disk_short|disk_slow|memory_short|token_expiring|certificate_expiring|settings_unusable|certificate_unusable"
          }) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A server of the queue reports the problem {{ $labels.code }}.
          description: >-
            `queue status` describes the problem and the fix. If it doesn't, ask each server with `queue status --addr`.
