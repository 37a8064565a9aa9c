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
{{- if $own.drainSeconds }}
{{- /* Without a name, `drain` drains this pod's process until it exits. If it fails, SIGTERM still hands the shards over. */}}
{{- $drain := list "shard-manager" "--set" "admin.token_file=/etc/leasehold/tokens/admin"
  "drain" (print "--wait=" $own.drainSeconds "s") "--reason=pod is stopping" }}
{{- $_ := set $pod "preStop" (dict "exec" (dict "command" $drain)) }}
{{- $_ := set $pod "tokens" (list "join" "admin") }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "leasehold.metadata" $pod }}
spec:
  serviceName: {{ .Release.Name }}
  podManagementPolicy: Parallel
  {{- include "leasehold.workload" $pod | nindent 2 }}
{{- include "leasehold.volume" $pod }}
