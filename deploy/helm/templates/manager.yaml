{{- $url := get .Values.manager.config "store.url" }}
{{- $config := dict "lease.profile" .Values.leaseProfile "admin.token_file" "/etc/leasehold/tokens/admin" }}
{{- $pod := dict "root" . "role" "manager" "command" (list "shard-manager" "serve") "config" $config
  "tokens" (list "join" "admin") "stopSeconds" 15
  "sqlite" (hasPrefix "sqlite:" $url) "size" .Values.storage.managerSize }}
{{- if include "leasehold.hasElection" $pod }}
{{- /* A standby that redirects is ready, so no probe or rollout waits for leadership. */}}
{{- $_ := set $config "leadership.standby_grpc" "redirect" }}
{{- $_ := set $config "leadership.address" (include "leasehold.address" $pod) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "leasehold.metadata" $pod }}
spec:
  serviceName: {{ .Release.Name }}
  podManagementPolicy: Parallel
  {{- include "leasehold.workload" $pod | nindent 2 }}
{{- include "leasehold.volume" $pod }}
