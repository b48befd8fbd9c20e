{{- with .Values.config }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "taskquorum.name" $ }}
  labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
data:
  node.toml: {{ toJson . }}
{{- end }}
