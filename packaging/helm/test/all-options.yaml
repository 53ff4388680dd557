# Gives every value of the chart another value than its default.
image: {repository: "registry.example.org:5000/quorate", tag: "1.0", pullPolicy: Always, pullSecrets: [registry]}
replicas: 5
scaleDownTimeoutSeconds: 1000000
existingSecret: key
holdUpgrade: true
settings: {drain_ms: 80000, gossip: false, archive_max_bytes: 10000000000, tls_cert_file: /tls/tls.crt, tls_key_file: /tls/tls.key}
hostNames: [queue.example.org]
extraVolumes: [{name: tls, secret: {secretName: tls}}]
extraVolumeMounts: [{name: tls, mountPath: /tls}]
resources: {requests: {memory: 4000M}, limits: {memory: 4Gi}}
terminationGracePeriodSeconds: 90
storage: {size: 1Ti, className: fast, labels: {velero.io/exclude-from-backup: "true"}}
ipFamily: IPv4
clusterDomain: example.internal
user: 1000680000
podLabels: {team: shop}
podAnnotations: {owner: shop}
priorityClassName: high
nodeSelector: {pool: storage}
tolerations: [{key: storage, operator: Exists}]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: ssd, operator: Exists}]}]
topologySpreadConstraints: [{maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]
backup:
  enabled: true
  schedule: "@hourly"
  timeoutSeconds: 1000000
  serviceAccountName: storage
  uploader: &transfer
    image: uploader
    args: [/backup]
    env: [{name: BUCKET, value: backups}]
    volumeMounts: [{name: credentials, mountPath: /credentials}]
  volumes: [{name: credentials, secret: {secretName: storage}}]
  scratch: {emptyDir: {sizeLimit: 20Gi}}
  resources: {limits: {memory: 2Gi}}
restore: {file: last.backup, downloader: *transfer}
monitoring: {podMonitor: true, alerts: true, labels: {release: prometheus}}
networkPolicy: {enabled: true, clients: [{ipBlock: {cidr: 10.0.0.0/8}}]}
jobPodLabels: {team: shop}
jobPodAnnotations: {sidecar.istio.io/inject: "false"}
