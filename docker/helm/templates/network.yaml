{{- if .Values.networkPolicy.enabled }}
# Only nodes can reach the Raft port. The API is open to nodes, to pods that are labelled as clients, and to monitoring. A client
# in another namespace also needs the label on its namespace.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "taskquorum.name" $ }}
  labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
      ports:
        - {port: raft}
        - {port: http}
    - from:
        - podSelector:
            matchLabels: {taskquorum/client: "true"}
        - namespaceSelector:
            matchLabels: {taskquorum/client: "true"}
          podSelector:
            matchLabels: {taskquorum/client: "true"}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
        {{- with .Values.networkPolicy.extraClients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {port: http}
{{- end }}
