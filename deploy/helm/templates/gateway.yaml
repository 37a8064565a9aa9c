{{- /* The sleep lets every node remove the pod from the Service before it stops. */}}
{{- $pod := dict "root" . "role" "gateway" "command" (list "shard-executor" "route") "tokens" (list "join" "caller")
  "config" (dict "route.managers" (print .Release.Name "-manager:7470") "route.token_file" "/etc/leasehold/tokens/caller")
  "preStop" (dict "sleep" (dict "seconds" 5)) "stopSeconds" 20 -}}
{{- if .Values.gateway.tunnels.enabled }}
{{- $_ := set $pod.config "tunnels.address" (include "leasehold.address" $pod | replace ":7490" ":7492") }}
{{- $_ := set $pod "stopSeconds" 30 }}
{{- end }}
{{- $config := .Values.gateway.config | default dict }}
{{- with get $config "route.stop_grace" }}
  {{- $unit := get (dict "s" 1 "m" 60 "h" 3600) (regexReplaceAll `^[1-9]\d*` (toString .) "") }}
  {{- $number := regexFind `^[1-9]\d*` (toString .) }}
  {{- if and $number $unit }}
  {{- /* The sleep, the grace, and 10 s for tunnels to move and for the exit. */}}
  {{- $_ := set $pod "stopSeconds" (add 5 (mul (atoi $number) $unit) 10) }}
  {{- else if not (hasKey ($.Values.gateway.pod | default dict) "terminationGracePeriodSeconds") }}
  {{- fail "gateway.config.route.stop_grace: write it as 90s, 5m or 1h, or set gateway.pod.terminationGracePeriodSeconds" }}
  {{- end }}
{{- end }}
{{- $_ := set $pod "scratch" (hasKey $config "route.buffer_uploads") -}}
apiVersion: apps/v1
kind: Deployment
{{ include "leasehold.metadata" $pod }}
spec:
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  {{- include "leasehold.workload" $pod | nindent 2 }}
