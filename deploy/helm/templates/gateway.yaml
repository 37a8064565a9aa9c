{{- /* The sleep lets every node remove the pod from the Service before it stops. */}}
{{- $pod := dict "root" . "role" "gateway" "command" (list "shard-executor" "route") "tokens" (list "join" "caller")
  "config" (dict "route.managers" (print .Release.Name "-manager:7470") "route.token_file" "/etc/leasehold/tokens/caller")
  "preStop" (dict "sleep" (dict "seconds" 5)) "stopSeconds" 20 -}}
{{- if .Values.gateway.tunnels.enabled }}
{{- $_ := set $pod.config "tunnels.address" (include "leasehold.address" $pod | replace ":7490" ":7492") }}
{{- $_ := set $pod "stopSeconds" 30 }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
{{ include "leasehold.metadata" $pod }}
spec:
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  {{- include "leasehold.workload" $pod | nindent 2 }}
