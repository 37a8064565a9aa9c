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

{{/* A value as text. It takes only that value. Helm reads numbers as floats, and would print 20261228 as 2.0261228e+07. */}}
{{- define "leasehold.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{- define "leasehold.tag" -}}
{{ ((get .root.Values .role).image).tag | default .root.Values.image.tag | default .root.Chart.AppVersion | include "leasehold.text" }}
{{- end }}

{{/* The port of a gateway's own routes, if requests without a key take their place on the HTTP port. Else empty. */}}
{{- define "leasehold.apiPort" -}}
{{- $config := .root.Values.gateway.config | default dict }}
{{- $keyless := get $config "route.keyless" | toString | trim | lower }}
{{- if contains "$(" $keyless }}
{{- fail "gateway.config.route.keyless: cannot be a $(VARIABLE), because the ports depend on it" }}
{{- else if and (eq .role "gateway") (eq $keyless "any") }}
  {{- $port := get $config "listen.api" | default ":7493" | toString | regexFind `:[1-9]\d*$` | trimPrefix ":" }}
  {{- required "gateway.config.listen.api: must end with a fixed port, as in 0.0.0.0:7493" $port }}
{{- end }}
{{- end }}

{{/* Not empty if the release has executors. */}}
{{- define "leasehold.hasExecutors" -}}
{{- $enabled := .root.Values.executor.enabled }}
{{- if eq (toString $enabled) "true" }}true
{{- else if ne (toString $enabled) "false" }}{{ fail (printf "executor.enabled: must be true or false, not %v" $enabled) }}
{{- end }}
{{- end }}

{{/* Not empty if the managers elect a leader. Refuses values with which a manager would exit or never be ready. */}}
{{- define "leasehold.hasElection" -}}
{{- $own := .root.Values.manager }}
{{- $url := get $own.config "store.url" }}
{{- $several := gt (int $own.replicas) 1 }}
{{- if hasPrefix "etcd:" $url }}true
{{- else if has (get $own.config "leadership.standbys" | toString | lower) (list "true" "yes") }}true
  {{- /* Any other URL passes, because it may be a $(VARIABLE). */}}
  {{- if regexMatch "^(sqlite|memory):" $url }}
  {{- fail "manager.config.leadership.standbys: needs a PostgreSQL store.url" }}
  {{- else if and $several (eq (get $own.config "leadership.standby_grpc" | toString) "closed") }}
  {{- fail "manager.config.leadership.standby_grpc: with `closed` no standby is ready, so a rollout never ends; remove it" }}
  {{- end }}
{{- else if $several }}
{{- fail "manager.replicas: more than one manager needs an etcd store.url, or a PostgreSQL one and `leadership.standbys: true` in manager.config" }}
{{- end }}
{{- end }}

{{/* Where the manager in the pod of this name is a witness. It takes only that name. */}}
{{- define "leasehold.witnessAddress" -}}
{{ . }}.$(POD_NAMESPACE).svc:7470
{{- end }}

{{/* The witnesses' addresses between commas, or empty. */}}
{{- define "leasehold.witnesses" -}}
{{- $own := .root.Values.manager }}
{{- $enabled := $own.witnesses | default false | toString }}
{{- if eq $enabled "true" }}
  {{- if not (include "leasehold.hasElection" .) }}
  {{- fail "manager.witnesses: needs an etcd store.url, or a PostgreSQL one and `leadership.standbys: true` in manager.config" }}
  {{- else if not (has (int $own.replicas) (list 0 1 3 5)) }}
  {{- fail (printf "manager.replicas: must be 1, 3 or 5 with manager.witnesses, not %v" $own.replicas) }}
  {{- end }}
  {{- range list "witness.managers" "leadership.address" "leadership.standby_grpc" }}
    {{- if hasKey $own.config . }}{{ fail (printf "manager.config.%s: manager.witnesses sets it; remove it" .) }}{{ end }}
  {{- end }}
  {{- range until (int $own.replicas) }}
    {{- if . }},{{ end }}{{ include "leasehold.witnessAddress" (printf "%s-manager-%d" $.root.Release.Name .) }}
  {{- end }}
{{- else if ne $enabled "false" }}
{{- fail (printf "manager.witnesses: must be true or false, not %s" $enabled) }}
{{- end }}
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
{{- end }}
- {name: LEASEHOLD__{{ $key | replace "." "__" | upper }}, value: {{ include "leasehold.text" $value | quote }}}
{{- end }}
{{- end }}
