{{- /* The name of the chart's objects, which is also the label that selects its pods. */}}
{{- define "taskquorum.name" }}
{{- .Values.name | default .Release.Name }}
{{- end }}
