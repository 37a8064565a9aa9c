{{- if include "leasehold.hasExecutors" (dict "root" .) }}
{{- $own := .Values.executor }}
{{- $pod := dict "root" . "role" "executor" "command" (list "shard-executor" "serve") "tokens" (list "join")
  "stopSeconds" (add $own.drainSeconds $own.handoffGraceSeconds 25)
  "sqlite" (hasPrefix "sqlite:" (get $own.config "oplog.url")) "size" .Values.storage.oplogSize }}
{{- $_ := set $pod "config" (dict
  "lease.profile" .Values.leaseProfile
  "executor.name" "$(POD_NAME)"
  "executor.address" (include "leasehold.address" $pod)
  "executor.managers" (print .Release.Name "-manager:7470")
  "executor.handoff_grace" (print $own.handoffGraceSeconds "s")) }}
{{- $_ := set $pod.config "executor.stop_drain" (print (min $own.drainSeconds 3600) "s") -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "leasehold.metadata" $pod }}
spec:
  serviceName: {{ .Release.Name }}
  podManagementPolicy: Parallel
  {{- include "leasehold.workload" $pod | nindent 2 }}
{{- include "leasehold.volume" $pod }}
{{- end }}
