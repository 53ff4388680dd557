{{- $name := include "quorate.name" . }}
{{- $join := list }}
{{- range until (int .Values.replicas) }}
{{- $join = append $join (printf "%s-%d.%s-peers:8771" $name . $name) }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (dict "root" .) | nindent 2 }}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 8770}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (dict "root" . "suffix" "peers") | nindent 2 }}
spec:
  clusterIP: None
  # The servers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: raft, port: 8771}
    - {name: gossip, port: 8771, protocol: UDP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate.metadata" (dict "root" .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ $name }}}
---
{{- /* The name, serviceName, podManagementPolicy, selector and volumeClaimTemplates are immutable, so changing them would break upgrades. */}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" (dict "root" .) | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # The first server becomes ready only when a majority is running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels:
        app: {{ $name }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        {{- merge dict .Values.podAnnotations (dict "backup.velero.io/backup-volumes-excludes" "data") | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      affinity:
        {{- with .Values.affinity }}{{ toYaml . | nindent 8 }}{{ else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: {{ $name }}}
        {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}{{ toYaml . | nindent 8 }}{{ else }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ $name }}}
        {{- end }}
      containers:
        - name: queue
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - serve
            - --node-id=$(POD)
            - --listen={{ include "quorate.listenHost" . }}:8770
            - --peer-listen={{ include "quorate.listenHost" . }}:8771
            - --peer-advertise=$(POD).{{ $name }}-peers:8771
            {{- if gt (len $join) 1 }}
            - --join={{ join "," $join }}
            {{- end }}
            - --bootstrap-expect={{ .Values.replicas }}
            # Programs such as curl and Prometheus require the names of the Service and the pod in the certificate.
            - --host-names={{ $name }},{{ $name }}.$(NAMESPACE),{{ $name }}.$(NAMESPACE).svc,{{ $name }}.$(DOMAIN),$(POD_IP)
              {{- range list "$(NAMESPACE)" "$(NAMESPACE).svc" "$(DOMAIN)" }},$(POD).{{ $name }}-peers.{{ . }}{{ end }}
              {{- range .Values.hostNames }},{{ . }}{{ end }}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - {name: DOMAIN, value: $(NAMESPACE).svc.{{ .Values.clusterDomain }}}
            # A server with an empty volume makes itself a voter, if --join lists it.
            - {name: QUEUE_AUTO_JOIN, value: "true"}
            # The key also lets `kubectl exec {{ $name }}-0 -- queue …` act as the operator.
            {{- include "quorate.settings" . | nindent 12 }}
          ports:
            - {name: http, containerPort: 8770}
            - {name: raft, containerPort: 8771}
            - {name: gossip, containerPort: 8771, protocol: UDP}
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 2
            failureThreshold: 450
          livenessProbe:
            httpGet: {path: /health, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              # The server keeps serving until the Service has stopped sending it connections.
              exec: {command: [sleep, "5"]}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: cluster-key, mountPath: /etc/quorate, readOnly: true}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- include "quorate.keyVolume" . | nindent 8 }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.storage.labels }}
        labels: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        {{- include "quorate.claim" . | nindent 8 }}
