{{- if .Values.networkPolicy.enabled }}
{{- $name := include "quorate.name" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quorate.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app: {{ $name }}}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: {{ $name }}}
      ports:
        - {port: 8770, protocol: TCP}
        - {port: 8771, protocol: TCP}
        - {port: 8771, protocol: UDP}
    - from:
        - podSelector:
            matchLabels: {quorate-job-of: {{ $name }}}
        # A rollback runs the hook of an older chart, which has only these labels.
        - podSelector:
            matchLabels:
              {{- include "quorate.jobLabels" . | nindent 14 }}
        {{- with .Values.networkPolicy.clients }}{{ toYaml . | nindent 8 }}{{ end }}
      ports:
        - {port: 8770, protocol: TCP}
        # Workers gossip with the servers.
        - {port: 8771, protocol: UDP}
{{- end }}
