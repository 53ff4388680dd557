{{/* The name of the StatefulSet, and the prefix of all other names. It is also the label `app`, so it must not be the name of
the user's own application. */}}
{{- define "quorate.name" -}}
{{- $name := ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" $name) -}}
{{- fail (printf "choose another release name: %s must begin with a letter, and have no dots and at most 45 characters" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "quorate.metadata" -}}
{{- $name := include "quorate.name" .root -}}
name: {{ $name }}{{ with .suffix }}-{{ . }}{{ end }}
labels:
  app: {{ $name }}
  {{- with .labels }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* The pods of Jobs lack the label `app`, which the Services and the disruption budget select. */}}
{{- define "quorate.jobLabels" -}}
app.kubernetes.io/instance: {{ include "quorate.name" . }}
app.kubernetes.io/component: quorate-job
{{- end }}

{{/* Argo CD may overwrite the label `app.kubernetes.io/instance`, so the network policy also selects `quorate-job-of`. */}}
{{- define "quorate.jobMetadata" -}}
labels:
  {{- include "quorate.jobLabels" . | fromYaml | merge (dict "quorate-job-of" (include "quorate.name" .)) | mustMergeOverwrite (.Values.jobPodLabels | default dict | deepCopy) | toYaml | nindent 2 }}
{{- with .Values.jobPodAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "quorate.pod" -}}
securityContext:
  runAsNonRoot: true
  {{- with .Values.user }}
  runAsUser: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The fields that all containers with `queue` share. */}}
{{- define "quorate.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The user's uploader or downloader, with the scratch volume and a variable that names the backup. */}}
{{- define "quorate.transfer" -}}
{{- $_ := required (printf "%s.image is required: see docs/kubernetes.md" .value) .container.image -}}
{{ omit .container "env" "volumeMounts" | toYaml }}
{{- with concat (.env | default list) (.container.env | default list) }}
env: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: scratch, mountPath: /backup}
  {{- with .container.volumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- define "quorate.transferVolumes" -}}
- name: scratch
  {{- .Values.backup.scratch | default (dict "emptyDir" dict) | toYaml | nindent 2 }}
{{- with .Values.backup.volumes }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "quorate.keySecret" -}}
{{ .Values.existingSecret | default (printf "%s-cluster" (include "quorate.name" .)) }}
{{- end }}

{{- define "quorate.keyVolume" -}}
- name: cluster-key
  secret: {secretName: {{ include "quorate.keySecret" . | quote }}, defaultMode: 0440}
{{- end }}

{{/* The settings that a server and `queue restore` share. They are variables, because an older image would reject an unknown flag. */}}
{{- define "quorate.settings" -}}
- {name: QUEUE_CLUSTER_KEY_FILE, value: /etc/quorate/key}
{{- if .Values.holdUpgrade }}
- {name: QUEUE_HOLD_UPGRADE, value: "true"}
{{- end }}
{{- range $setting, $value := .Values.settings }}
- {name: QUEUE_{{ upper $setting }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
{{- end }}
{{- end }}

{{- define "quorate.listenHost" -}}
{{ eq .Values.ipFamily "IPv4" | ternary "0.0.0.0" "[::]" }}
{{- end }}

{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ toJson .Values.storage.size | trimAll `"` }}}
{{- end }}
