# The chart's own alert, as `packaging/helm/check` renders it. The series are those of kube-state-metrics.
rule_files: [backup-alert.yml]
tests:
  - name: the alert fires from a failed backup until the next successful one
    interval: 10m
    input_series:
      # The first Job fails after 10 minutes, the second succeeds after 30, and the third fails after 50.
      - {series: 'kube_job_status_start_time{namespace="shop", job_name="jobs-quorate-backup-1"}', values: 1x6}
      - {series: 'kube_job_failed{namespace="shop", job_name="jobs-quorate-backup-1", condition="true"}', values: _ 1x5}
      - {series: 'kube_job_status_start_time{namespace="shop", job_name="jobs-quorate-backup-2"}', values: _ _ 1200x4}
      - {series: 'kube_job_status_completion_time{namespace="shop", job_name="jobs-quorate-backup-2"}', values: _ _ _ 1800x3}
      - {series: 'kube_job_status_start_time{namespace="shop", job_name="jobs-quorate-backup-3"}', values: _ _ _ _ 2400x2}
      - {series: 'kube_job_failed{namespace="shop", job_name="jobs-quorate-backup-3", condition="true"}', values: _ _ _ _ _ 1x1}
      # Other Jobs don't count.
      - {series: 'kube_job_status_completion_time{namespace="shop", job_name="quorate-backup-1"}', values: 9000x6}
      - {series: 'kube_job_status_completion_time{namespace="other", job_name="jobs-quorate-backup-1"}', values: 9000x6}
    promql_expr_test:
      - {expr: &firing 'count(ALERTS{alertstate="firing"})', eval_time: 3m, exp_samples: []}
      - {expr: *firing, eval_time: 13m, exp_samples: [{value: 1}]}
      - {expr: *firing, eval_time: 23m, exp_samples: [{value: 1}]}
      - {expr: *firing, eval_time: 33m, exp_samples: []}
      - {expr: *firing, eval_time: 43m, exp_samples: []}
      - {expr: *firing, eval_time: 53m, exp_samples: [{value: 1}]}
