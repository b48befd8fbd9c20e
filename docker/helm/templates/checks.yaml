{{- /* Refuses values with which the cluster would be open to everyone, could not start, or could lose its quorum. */}}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled=false has no effect here. Add `condition: taskquorum.enabled` to the dependency in the parent chart" }}
{{- end }}
{{- if and .Values.insecure (or .Values.tokenSecret .Values.peerSecret) }}
{{- fail "insecure=true turns access control off, but tokenSecret or peerSecret is set. Remove insecure to keep access control" }}
{{- end }}
{{- $setsHosts := contains "allowed_hosts" (print .Values.config (toJson .Values.extraEnv) | lower) }}
{{- if and $setsHosts (or .Values.insecure .Values.allowedHosts) }}
{{- fail "config or extraEnv sets allowed_hosts, which the chart sets too. Move the entries to the value allowedHosts" }}
{{- end }}
{{- if and .Release.IsInstall (lt (int .Values.replicas) (int .Values.clusterSize)) }}
{{- fail "replicas is less than clusterSize, so the new cluster would wait forever for its other nodes. Set both to the same number" }}
{{- end }}
{{- $name := include "taskquorum.name" $ }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range dig "spec" "template" "spec" "containers" list $installed }}
{{- range .env }}
{{- if and (eq .name "CLUSTER_SIZE") (ne .value (toString $.Values.clusterSize)) }}
{{- fail (printf "clusterSize must stay %s, the number of pods that created the cluster. Change replicas instead" .value) }}
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.oidc }}
{{- if and (compact (values .)) (not (and .issuer .clientId .redirectUrl .roles)) }}
{{- fail "sign-in needs oidc.issuer, oidc.clientId, oidc.redirectUrl and oidc.roles. Set all of them, or no oidc value" }}
{{- end }}
{{- end }}
{{- /* Kubernetes replaces the highest pod even while a lower one is down. Pods that the upgrade removes need not be ready. */}}
{{- $replicas := dig "spec" "replicas" 0 $installed | int }}
{{- $hasUnreadyPod := lt (dig "status" "readyReplicas" 0 $installed | int) $replicas }}
{{- if and .Release.IsUpgrade $hasUnreadyPod (not .Values.allowUnreadyUpgrade) }}
{{- range until (min $replicas .Values.replicas | int) }}
{{- $pod := printf "%s-%d" $name . }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- $isReady = true }}
{{- end }}
{{- end }}
{{- if not $isReady }}
{{- fail (printf "the pod %s is not ready, so replacing another pod could cost the cluster its quorum. Wait until it is ready, or set allowUnreadyUpgrade=true if this upgrade repairs it" $pod) }}
{{- end }}
{{- end }}
{{- end }}
