{{/* Each helper takes a dict with `root` and `role`: manager, executor or gateway. */}}

{{- define "leasehold.labels" -}}
app.kubernetes.io/name: leasehold
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- with .role }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{- define "leasehold.metadata" -}}
metadata:
  name: {{ .root.Release.Name }}-{{ .role }}
  labels: {{- include "leasehold.labels" . | nindent 4 }}
{{- end }}

{{/* The gRPC port. HTTP is on the next one. */}}
{{- define "leasehold.port" -}}
{{ get (dict "manager" 7470 "executor" 7480 "gateway" 7490) .role }}
{{- end }}

{{/* The pod's IP, not its DNS name: that is cached after a restart, and moves when a pod is deleted by force. */}}
{{- define "leasehold.address" -}}
{{ ternary "[$(POD_IP)]" "$(POD_IP)" .root.Values.ipv6 }}:{{ include "leasehold.port" . }}
{{- end }}

{{/* Common settings, then the role's `config`, then the user's, as environment variables. */}}
{{- define "leasehold.config" -}}
{{- $port := include "leasehold.port" . | int }}
{{- $any := ternary "[::]" "0.0.0.0" .root.Values.ipv6 }}
{{- $common := dict
  "cluster.name" .root.Values.clusterName
  "cluster.join_token_file" "/etc/leasehold/tokens/join"
  "listen.grpc" (printf "%s:%d" $any $port)
  "listen.http" (printf "%s:%d" $any (add1 $port))
  "log.format" "json"
  "tls.ca_file" "/etc/leasehold/tls/ca.crt"
  "tls.cert_file" "/etc/leasehold/tls/tls.crt"
  "tls.key_file" "/etc/leasehold/tls/tls.key"
  "tls.server_name" .root.Release.Name }}
{{- range $key, $value := mergeOverwrite $common .config (get .root.Values .role).config }}
{{- if kindIs "map" $value }}
{{- fail (printf "%s.config.%s: write keys flat, as in `store.url: ...`; with --set, escape the dot" $.role $key) }}
{{- else if kindIs "slice" $value }}{{ $value = join "," $value }}
{{- else if not (kindIs "string" $value) }}{{ $value = toJson $value }}
{{- end }}
- {name: LEASEHOLD__{{ $key | replace "." "__" | upper }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
