# Workers for the queue `mail`, as many as can run its jobs. They require KEDA: docs/kubernetes.md.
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
      # --drain, and a minute for reporting results. A job that takes longer is requeued without using an attempt.
      terminationGracePeriodSeconds: 360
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
          args: [worker, mail, --concurrency=4, --drain=5m, --liveness-file=/tmp/alive, --, cat]
          env:
            - {name: QUEUE_ADDR, value: "quorate:8770"}
            # A file, so that a new token reaches running workers.
            - {name: QUEUE_ACCESS_TOKEN_FILE, value: /etc/quorate/token}
          # The worker touches the file every second, even while it drains or the cluster is down.
          livenessProbe:
            exec: {command: [sh, -c, "find /tmp/alive -mmin -1 | grep -q ."]}
            initialDelaySeconds: 10
            timeoutSeconds: 5
            # A worker that hangs can't drain.
            terminationGracePeriodSeconds: 10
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
        # KEDA calls from its own namespace: replace `default` with that of the servers.
        url: https://quorate.default.svc:8770/queues/mail
        # The jobs that are running or could be claimed now.
        valueLocation: demand
        # Jobs per worker: the same as --concurrency.
        targetValue: "4"
        authMode: bearer
