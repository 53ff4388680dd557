{{- if .Values.backup.enabled }}
{{- $name := include "quorate.name" . -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "quorate.metadata" (dict "root" . "suffix" "backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ int64 .Values.backup.timeoutSeconds }}
      template:
        metadata:
          {{- include "quorate.jobMetadata" . | nindent 10 }}
        spec:
          {{- include "quorate.pod" . | nindent 10 }}
          {{- with .Values.backup.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          restartPolicy: Never
          initContainers:
            - name: backup
              {{- include "quorate.container" . | nindent 14 }}
              command:
                - sh
                - -ec
                # The uploader finds only a verified file, under a name that replaces no earlier backup.
                - |
                  file=/backup/{{ $name }}-$(date -u +%Y-%m-%dT%H%M%SZ).backup
                  # A network policy may admit a new pod only after some seconds. Exit code 5 means unavailable.
                  until queue backup --timeout 1m "$file"; do
                    [ $? = 5 ] && [ $((tries += 1)) -lt 6 ] || exit 1
                    sleep 5
                  done
                  queue backup --verify "$file"
              env:
                - {name: QUEUE_ADDR, value: "{{ $name }}:8770"}
                - {name: QUEUE_ACCESS_TOKEN_FILE, value: /etc/quorate/token}
                - {name: TMPDIR, value: /backup}
              terminationMessagePolicy: FallbackToLogsOnError
              resources:
                {{- .Values.backup.resources | default .Values.resources | toYaml | nindent 16 }}
              volumeMounts:
                - {name: scratch, mountPath: /backup}
                - {name: token, mountPath: /etc/quorate, readOnly: true}
          containers:
            - name: upload
              {{- include "quorate.transfer" (dict "container" .Values.backup.uploader "value" "backup.uploader") | nindent 14 }}
          volumes:
            - name: token
              secret: {secretName: {{ $name }}-backup, defaultMode: 0440}
            {{- include "quorate.transferVolumes" . | nindent 12 }}
{{- end }}
