{{- $url := get .Values.manager.config "store.url" }}
{{- $config := dict "lease.profile" .Values.leaseProfile "admin.token_file" "/etc/leasehold/tokens/admin" }}
{{- $pod := dict "root" . "role" "manager" "command" (list "shard-manager" "serve") "config" $config
  "tokens" (list "join" "admin") "stopSeconds" 15
  "sqlite" (hasPrefix "sqlite:" $url) "size" .Values.storage.managerSize }}
{{- if include "leasehold.hasElection" $pod }}
{{- /* A standby that redirects is ready, so no probe or rollout waits for leadership. */}}
{{- $_ := set $config "leadership.standby_grpc" "redirect" }}
{{- $_ := set $config "leadership.address" (include "leasehold.address" $pod) }}
{{- end }}
{{- with include "leasehold.witnesses" $pod }}
{{- $_ := set $pod "witnesses" . }}
{{- $_ := set $config "witness.managers" . }}
{{- $_ := set $config "leadership.address" (include "leasehold.witnessAddress" "$(POD_NAME)") }}
{{- end }}
{{- with .Values.manager.demotionTime }}
{{- if hasPrefix "etcd:" $url }}
{{- fail "manager.demotionTime: is for PostgreSQL; with etcd, set it to \"\"" }}
{{- else if not (regexMatch `^\d.*[a-z]$` (toString .)) }}
{{- fail (printf "manager.demotionTime: must be a time with a unit, such as 30s, not %v" .) }}
{{- end }}
{{- $_ := set $config "leadership.demotion_time" . }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "leasehold.metadata" $pod }}
spec:
  serviceName: {{ .Release.Name }}
  podManagementPolicy: Parallel
  {{- include "leasehold.workload" $pod | nindent 2 }}
{{- include "leasehold.volume" $pod }}
