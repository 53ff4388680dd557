{{- with .Values.restore.file }}
{{- /* As part of a release, the Job could run again after the first volume is lost, and start a second cluster from an old backup.
Only `helm template` has no access to the cluster. */}}
{{- if lookup "v1" "Secret" $.Release.Namespace "" }}
{{- fail "set restore.file only for `helm template --show-only templates/restore.yaml`: see docs/kubernetes.md" }}
{{- end }}
{{- $name := include "quorate.name" $ -}}
# The StatefulSet will use this claim for its first pod.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels:
    {{- merge (dict "app" $name) $.Values.storage.labels | toYaml | nindent 4 }}
spec:
  {{- include "quorate.claim" $ | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (dict "root" $ "suffix" "restore") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "quorate.jobMetadata" $ | nindent 6 }}
    spec:
      {{- include "quorate.pod" $ | nindent 6 }}
      {{- with $.Values.backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with $.Values.affinity.nodeAffinity }}
      # The volume may be bound to this pod's node or zone.
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      restartPolicy: Never
      initContainers:
        - name: download
          {{- $env := list (dict "name" "BACKUP_FILE" "value" .) }}
          {{- $downloader := dict "container" $.Values.restore.downloader "value" "restore.downloader" "env" $env }}
          {{- include "quorate.transfer" $downloader | nindent 10 }}
      containers:
        - name: restore
          {{- include "quorate.container" $ | nindent 10 }}
          args:
            - restore
            - {{ printf "/backup/%s" . | quote }}
            - --node-id={{ $name }}-0
            - --peer-listen={{ include "quorate.listenHost" $ }}:8771
            - --peer-advertise={{ $name }}-0.{{ $name }}-peers:8771
          env:
            {{- include "quorate.settings" $ | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- $.Values.backup.resources | default $.Values.resources | toYaml | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: cluster-key, mountPath: /etc/quorate, readOnly: true}
            - {name: scratch, mountPath: /backup}
            {{- with $.Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-0}
        {{- include "quorate.keyVolume" $ | nindent 8 }}
        {{- include "quorate.transferVolumes" $ | nindent 8 }}
        {{- with $.Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
