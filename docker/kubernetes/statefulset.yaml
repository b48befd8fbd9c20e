# `make manifests` generates this file from docker/helm.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: taskquorum
  labels: {app.kubernetes.io/name: "taskquorum"}
spec:
  serviceName: taskquorum
  replicas: 3
  # Start all pods at once, because a new cluster needs all its nodes to connect. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Give a restarted node a moment to become able to lead before the next pod is stopped.
  minReadySeconds: 5
  selector:
    matchLabels: {app.kubernetes.io/name: "taskquorum"}
  template:
    metadata:
      labels: {app.kubernetes.io/name: "taskquorum"}
    spec:
      automountServiceAccountToken: false
      # Otherwise Kubernetes would add TASKQUORUM_* variables for the services, which look like the node's settings.
      enableServiceLinks: false
      # Covers preStop, plus at most 17 s to finish open requests and flush.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: "taskquorum"}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: "taskquorum"}
      containers:
        - name: node
          image: task-coordinator
          args: [serve]
          env:
            # Number of pods that create the cluster. Do not change it when the cluster grows or shrinks.
            - {name: CLUSTER_SIZE, value: "3"}
            - {name: RAFT_PORT, value: "5000"}
            # Listens on IPv6 and IPv4, or only on IPv4 if the host has no IPv6.
            - {name: TASKQUORUM_HTTP, value: "[::]:8080"}
            # The nodes prove to each other with this secret that they belong to the cluster. They reload the file when it changes.
            - {name: TASKQUORUM_PEER_SECRET_FILE, value: /peers/peer-secret}
            # Used by commands that you run with `kubectl exec taskquorum-0 -- taskquorum ...`.
            - name: TASKQUORUM_TOKEN
              valueFrom:
                secretKeyRef: {name: "taskquorum-access", key: TASKQUORUM_ADMIN_TOKEN}
          envFrom:
            # The secret provides TASKQUORUM_ADMIN_TOKEN, the first administrator's token, which enables access control.
            - secretRef: {name: "taskquorum-access"}
          ports:
            - {name: http, containerPort: 8080}
            - {name: raft, containerPort: 5000}
          resources:
            limits:
              cpu: "2"
              memory: 4Gi
            requests:
              cpu: 500m
              memory: 1Gi
          # Allow ten minutes, because a node loads its unfinished tasks and reads its log when it starts.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 300
          # Do not use /readyz here. Restarting nodes that lack a quorum would prevent them from forming one.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # The node keeps serving while Kubernetes removes it from the services. SIGTERM then finishes waiting requests and
            # transfers leadership. Do not run `cluster drain` or `cluster remove` here: a stopped pod usually comes back, and
            # their effect would persist.
            preStop:
              exec: {command: [sleep, "5"]}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: peers, mountPath: /peers, readOnly: true}
      volumes:
        - name: peers
          secret:
            defaultMode: 288
            secretName: taskquorum-peers
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: "taskquorum"}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
