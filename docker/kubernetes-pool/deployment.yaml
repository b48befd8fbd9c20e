apiVersion: apps/v1
kind: Deployment
metadata:
  name: taskquorum-pool
  labels: {app.kubernetes.io/name: taskquorum-pool}
spec:
  # One replica is enough, because running agents do not depend on the pool process. More replicas are safe.
  replicas: 1
  # During a rolling update, the old and the new pool file would both be in force.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: taskquorum-pool}
  template:
    metadata:
      labels: {app.kubernetes.io/name: taskquorum-pool, taskquorum/client: "true"}
    spec:
      serviceAccountName: taskquorum-pool
      # Otherwise Kubernetes would add TASKQUORUM_* variables for the services, which look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: pool
          image: taskquorum-pool
          args: [pool, kubernetes, /etc/taskquorum-pool/pool.yaml]
          env:
            # With docker/kubernetes-tls, change the scheme to https and enable TASKQUORUM_CA.
            - {name: TASKQUORUM_SERVER, value: "http://taskquorum-api.taskquorum:8080"}
            # - {name: TASKQUORUM_CA, value: /etc/taskquorum-ca/ca.pem}
            - name: TASKQUORUM_TOKEN
              valueFrom:
                secretKeyRef: {name: taskquorum-pool, key: TASKQUORUM_TOKEN}
          resources:
            requests: {cpu: 10m, memory: 128Mi}
            limits: {memory: 512Mi}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: pool, mountPath: /etc/taskquorum-pool, readOnly: true}
            - {name: ca, mountPath: /etc/taskquorum-ca, readOnly: true}
      volumes:
        - name: pool
          configMap: {name: taskquorum-pool}
        - name: ca
          secret: {secretName: taskquorum-ca, optional: true}
