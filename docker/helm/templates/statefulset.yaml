apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "taskquorum.name" $ }}
  labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
spec:
  serviceName: {{ include "taskquorum.name" $ }}
  replicas: {{ .Values.replicas }}
  # Start all pods at once, because a new cluster needs all its nodes to connect. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Give a restarted node a moment to become able to lead before the next pod is stopped.
  minReadySeconds: 5
  selector:
    matchLabels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
  template:
    metadata:
      labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
      {{- $annotations := deepCopy .Values.podAnnotations }}
      {{- with .Values.config }}
      {{- /* Nodes read the file only when they start, so a change must replace the pods. */}}
      {{- $_ := set $annotations "taskquorum/config" (sha256sum .) }}
      {{- end }}
      {{- with $annotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- range $name := list "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- with get $.Values $name }}
      {{ $name }}: {{ toJson . }}
      {{- end }}
      {{- end }}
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
      {{- if .Values.separateMachines }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
      containers:
        - name: node
          image: {{ .Values.image }}
          args: [serve]
          env:
            # Number of pods that create the cluster. Do not change it when the cluster grows or shrinks.
            - {name: CLUSTER_SIZE, value: "{{ .Values.clusterSize }}"}
            - {name: RAFT_PORT, value: "5000"}
            # Listens on IPv6 and IPv4, or only on IPv4 if the host has no IPv6.
            - {name: TASKQUORUM_HTTP, value: "[::]:8080"}
            {{- $hosts := .Values.allowedHosts }}
            {{- if .Values.insecure }}
            # Allows a node to start without access control.
            - {name: TASKQUORUM_INSECURE, value: "1"}
            {{- $api := printf "%s-api.%s" (include "taskquorum.name" $) .Release.Namespace }}
            {{- $hosts = concat (list $api (print $api ".svc") (print $api ".svc.cluster.local")) $hosts }}
            {{- else }}
            # The nodes prove to each other with this secret that they belong to the cluster. They reload the file when it changes.
            - {name: TASKQUORUM_PEER_SECRET_FILE, value: /peers/peer-secret}
            # Used by commands that you run with `kubectl exec {{ include "taskquorum.name" $ }}-0 -- taskquorum ...`.
            - name: TASKQUORUM_TOKEN
              valueFrom:
                secretKeyRef: {name: {{ include "taskquorum.tokenSecret" $ | quote }}, key: TASKQUORUM_ADMIN_TOKEN}
            {{- end }}
            {{- with $hosts }}
            - {name: TASKQUORUM_ALLOWED_HOSTS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: TASKQUORUM_TLS_CERT, value: /tls/$(POD_NAME).pem}
            - {name: TASKQUORUM_TLS_KEY, value: /tls/$(POD_NAME).key}
            - {name: TASKQUORUM_TLS_CA, value: /tls/ca.pem}
            - {name: TASKQUORUM_SERVER, value: "https://localhost:8080"}
            - {name: TASKQUORUM_CA, value: /tls/ca.pem}
            {{- end }}
            {{- range $name, $value := omit .Values.oidc "secret" }}
            {{- if $value }}
            {{- $text := ternary (toJson $value) $value (eq $name "roles") }}
            {{- /* Kubernetes would expand $(NAME), and reduces $$ to $. */}}
            - {name: TASKQUORUM_OIDC_{{ snakecase $name | upper }}, value: {{ replace "$" "$$" $text | toJson }}}
            {{- end }}
            {{- end }}
            {{- if .Values.oidc.secret }}
            - {name: TASKQUORUM_OIDC_CLIENT_SECRET_FILE, value: /oidc/client-secret}
            {{- end }}
            {{- if .Values.config }}
            - {name: TASKQUORUM_CONFIG, value: /config/node.toml}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with include "taskquorum.tokenSecret" $ }}
          envFrom:
            # The secret provides TASKQUORUM_ADMIN_TOKEN, the first administrator's token, which enables access control.
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: http, containerPort: 8080}
            - {name: raft, containerPort: 5000}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          {{- $scheme := ternary ", scheme: HTTPS" "" (not (empty .Values.tlsSecret)) }}
          # Allow ten minutes, because a node loads its unfinished tasks and reads its log when it starts.
          startupProbe:
            httpGet: {path: /healthz, port: http{{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 300
          # Do not use /readyz here. Restarting nodes that lack a quorum would prevent them from forming one.
          livenessProbe:
            httpGet: {path: /healthz, port: http{{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http{{ $scheme }}}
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
            {{- $volumes := list }}
            {{- range $name, $secret := dict "peers" (include "taskquorum.peerSecret" $) "tls" .Values.tlsSecret "oidc" .Values.oidc.secret }}
            {{- if $secret }}
            {{- $volumes = append $volumes (dict "name" $name "secret" (dict "secretName" $secret "defaultMode" 0440)) }}
            {{- end }}
            {{- end }}
            {{- if .Values.config }}
            {{- $volumes = append $volumes (dict "name" "config" "configMap" (dict "name" (include "taskquorum.name" $))) }}
            {{- end }}
            {{- range $volumes }}
            - {name: {{ .name }}, mountPath: /{{ .name }}, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      {{- with concat $volumes .Values.extraVolumes }}
      volumes:
        {{- toYaml . | nindent 8 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
