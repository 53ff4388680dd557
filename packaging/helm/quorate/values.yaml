# The manual for this chart is docs/kubernetes.md.

image:
  # The image of packaging/Containerfile, in your registry.
  repository: quorate
  # By default, the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets with registry credentials. Jobs use them too.
  pullSecrets: []

# The number of servers: 1, 3 or 5. Change it with Helm, not with `kubectl scale`.
replicas: 3
# How long the hook waits for servers and voter changes before it fails a scale-down.
scaleDownTimeoutSeconds: 120

# An existing Secret with the cluster key in its item `key`. By default, NAME-cluster.
existingSecret: ""

# Keeps the cluster on its current log version, so that you can roll back to the previous release.
holdUpgrade: false

# Further server settings, named as in config/example.toml, such as `log_format: json`.
settings: {}
# Further names for the servers' certificates, such as the name of a load balancer.
hostNames: []
# Volumes for settings that name a file, such as `tls_cert_file`.
extraVolumes: []
extraVolumeMounts: []

resources:
  requests: {cpu: 250m}
  # A server rejects new jobs at 70% of this limit. Without a limit, it counts the whole node's memory.
  # Kubernetes uses the limit as the request too.
  limits: {memory: 1Gi}

# Must exceed 5 s plus the settings `leave_ms` and `drain_ms`.
terminationGracePeriodSeconds: 60

# Kubernetes rejects changes to these values after the installation.
storage:
  size: 10Gi
  # By default, the Kubernetes cluster's default class.
  className: ""
  # Labels for the volume claims.
  labels: {}

# `any` listens on IPv4 and IPv6.
ipFamily: any
clusterDomain: cluster.local

# Set to false for platforms that assign the user, such as OpenShift.
user: 999

podLabels: {}
podAnnotations: {}
# The same for the pods of Jobs, for example to keep a service mesh's sidecar out of them.
jobPodLabels: {}
jobPodAnnotations: {}
priorityClassName: ""
# Jobs use the node selector and the tolerations too.
nodeSelector: {}
tolerations: []
# By default, the servers prefer different nodes and different zones. These values replace those defaults.
affinity: {}
topologySpreadConstraints: []

backup:
  # Requires an access token with the scope `backup`, in the item `token` of the Secret NAME-backup.
  enabled: false
  schedule: "17 3 * * *"
  # A backup fails if it hasn't been uploaded within this time.
  timeoutSeconds: 3600
  # The container that uploads the only file in /backup. It must keep the file's name, which contains the time.
  uploader: {}
  # The service account of the uploader and the downloader, for storage that accepts a workload identity.
  serviceAccountName: ""
  # Further volumes for the uploader and the downloader.
  volumes: []
  # The source of the volume /backup, such as `ephemeral`. It must start empty, and hold one backup. By default, an emptyDir.
  scratch: {}
  # For the containers that run `queue backup` and `queue restore`. By default, those of a server, because both load the jobs.
  resources: {}

restore:
  # The name of the backup to restore. Set it only for `helm template --show-only templates/restore.yaml`.
  file: ""
  # The container that downloads the backup named in $BACKUP_FILE to /backup/$BACKUP_FILE.
  downloader: {}

# Both objects require the Prometheus Operator.
monitoring:
  # Requires the items `token`, with the scope `metrics`, and `ca.crt` in the Secret NAME-monitoring.
  podMonitor: false
  # The alerts of monitoring/alerts.yml. They cover every cluster that Prometheus scrapes, so enable them in one release only.
  alerts: false
  # The labels by which your Prometheus selects these objects.
  labels: {}

networkPolicy:
  enabled: false
  # The peers that may call the servers and gossip with them. The chart's own Jobs are always allowed.
  clients:
    - podSelector: {}
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: keda}
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
