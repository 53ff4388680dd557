{{- $name := include "quorate.name" . }}
{{- $labels := .Values.monitoring.labels }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "quorate.metadata" (dict "root" . "labels" $labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  podMetricsEndpoints:
    - port: http
      scheme: https
      authorization:
        credentials: {name: {{ $name }}-monitoring, key: token}
      tlsConfig:
        serverName: {{ $name }}
        ca:
          secret: {name: {{ $name }}-monitoring, key: ca.crt}
      relabelings:
        # The alerts require one job per cluster, whose name begins with "quorate".
        - {action: replace, targetLabel: job, replacement: quorate/{{ .Release.Namespace }}/{{ $name }}}
        # Unlike a pod's IP address, this address survives a restart.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name], replacement: "${1}.{{ $name }}-peers:8770"}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quorate.metadata" (dict "root" . "labels" $labels) | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- if and .Values.backup.enabled (or .Values.monitoring.podMonitor .Values.monitoring.alerts) }}
{{- $jobs := printf `namespace="%s", job_name=~"%s-backup-.+"` .Release.Namespace $name }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quorate.metadata" (dict "root" . "suffix" "backup" "labels" $labels) | nindent 2 }}
spec:
  groups:
    - name: quorate-backup
      rules:
        - alert: QuorateBackupFailed
          # A failed Job stays in the CronJob's history, so the alert ends when a newer Job succeeds. Requires kube-state-metrics.
          expr: >-
            max(kube_job_status_start_time{ {{- $jobs -}} } and on (job_name) kube_job_failed{ {{- $jobs }}, condition="true"} == 1)
            > (max(kube_job_status_completion_time{ {{- $jobs -}} }) or vector(0))
          for: 1m
          labels:
            severity: warning
            namespace: {{ quote .Release.Namespace }}
            cronjob: {{ $name }}-backup
          annotations:
            summary: The last backup of the queue wasn't stored.
            description: Check the logs of the containers `backup` and `upload` in the newest Job of the CronJob {{ $name }}-backup.
{{- end }}
