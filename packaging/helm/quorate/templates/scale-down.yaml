{{- /* A rollback runs the hook as it was rendered for the older revision, and `helm template` can't see the StatefulSet. In both
cases, only the script can know whether servers will go. An installation deletes servers if it adopts a larger StatefulSet. */}}
{{- $events := "pre-upgrade,pre-rollback" }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) }}
{{- $events = gt (int .spec.replicas) (int $.Values.replicas) | ternary "pre-install,pre-upgrade,pre-rollback" "pre-rollback" }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (dict "root" . "suffix" "scale-down") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  # A pod that starts late must not remove voters long after Helm has given up.
  activeDeadlineSeconds: {{ add .Values.scaleDownTimeoutSeconds 120 }}
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "quorate.jobMetadata" . | nindent 6 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: remove-voters
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/scale-down.sh" | trim | nindent 14 }}
          env:
            - {name: NAME, value: {{ include "quorate.name" . }}}
            - {name: REPLICAS, value: "{{ .Values.replicas }}"}
            - {name: TIMEOUT_SECONDS, value: "{{ int64 .Values.scaleDownTimeoutSeconds }}"}
            - {name: QUEUE_CLUSTER_KEY_FILE, value: /etc/quorate/key}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: cluster-key, mountPath: /etc/quorate, readOnly: true}
      volumes:
        # Argo CD runs the hook before it creates the Secret.
        - name: cluster-key
          secret: {secretName: {{ include "quorate.keySecret" . | quote }}, defaultMode: 0440, optional: true}
