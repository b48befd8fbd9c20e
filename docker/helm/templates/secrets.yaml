{{- /* Creates each secret that the values do not name. An upgrade keeps the content that the secret already has. */}}
{{- $name := include "taskquorum.name" $ }}
{{- $secrets := dict }}
{{- if not (or .Values.insecure .Values.tokenSecret) }}
{{- $_ := set $secrets (include "taskquorum.tokenSecret" $) "TASKQUORUM_ADMIN_TOKEN" }}
{{- end }}
{{- if not (or .Values.insecure .Values.peerSecret) }}
{{- $_ := set $secrets (include "taskquorum.peerSecret" $) "peer-secret" }}
{{- end }}
{{- range $secret, $key := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {app.kubernetes.io/name: "{{ $name }}"}
  # The volumes outlive the release, so their secrets do too.
  annotations: {helm.sh/resource-policy: keep}
data:
  {{ $key }}: {{ lookup "v1" "Secret" $.Release.Namespace $secret | dig "data" $key (randAlphaNum 64 | b64enc) | quote }}
{{- end }}
