# Workers for the queue `mail`, as many as its backlog needs. They require KEDA: packaging/README.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mail-worker
  labels: {app: mail-worker}
spec:
  selector:
    matchLabels: {app: mail-worker}
  template:
    metadata:
      labels: {app: mail-worker}
    spec:
      # More than --drain. A job that takes longer goes back, and its attempt doesn't count.
      terminationGracePeriodSeconds: 330
      # The pod's first process then collects the processes that commands leave behind.
      shareProcessNamespace: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          # Replace the image and the command after `--` with your own. This one returns each payload as its result.
          image: quorate
          imagePullPolicy: IfNotPresent
          args: [worker, mail, --slots=4, --drain=5m, --, cat]
          env:
            - {name: QUEUE_ADDR, value: "quorate:8770"}
            # A file, so that a new token reaches running workers.
            - {name: QUEUE_ACCESS_TOKEN_FILE, value: /etc/quorate/token}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /etc/quorate, readOnly: true}
      volumes:
        - name: token
          secret: {secretName: mail-worker, defaultMode: 0440}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: quorate-scaler
spec:
  secretTargetRef:
    - {parameter: token, name: quorate-scaler, key: token}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: mail-worker
spec:
  scaleTargetRef: {name: mail-worker}
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 10
  triggers:
    - type: metrics-api
      authenticationRef: {name: quorate-scaler}
      metadata:
        # KEDA calls from its own namespace: replace `default` with that of the servers. Running jobs count, so that their workers
        # stay. Delayed and blocked jobs don't.
        url: https://quorate.default.svc:8770/work/count?queue=mail&state=pending,claimed,running&paused=false
        valueLocation: count
        # Jobs for each worker.
        targetValue: "20"
        authMode: bearer
