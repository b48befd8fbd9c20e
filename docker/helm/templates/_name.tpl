{{- /* The name of the chart's objects, which is also the label that selects its pods. */}}
{{- define "taskquorum.name" }}
{{- .Values.name | default .Release.Name }}
{{- end }}

{{- /* The names of the two secrets, which are empty without access control. */}}
{{- define "taskquorum.tokenSecret" }}
{{- if not .Values.insecure }}
{{- .Values.tokenSecret | default (printf "%s-access" (include "taskquorum.name" .)) }}
{{- end }}
{{- end }}

{{- define "taskquorum.peerSecret" }}
{{- if not .Values.insecure }}
{{- .Values.peerSecret | default (printf "%s-peers" (include "taskquorum.name" .)) }}
{{- end }}
{{- end }}
