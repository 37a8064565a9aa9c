{{/* The keys of each section of values.yaml, which a template cannot read. Other maps, such as `config`, take any key. */}}
{{- define "leasehold.knownValues" -}}
{{- $role := "image, replicas, config, resources, env, pod, podLabels, podAnnotations, sidecars" -}}
"": [image, clusterName, leaseProfile, ipv6, strictValues, secrets, storage, networkPolicy, manager, executor, gateway,
  global{{ if not .Chart.IsRoot }}, enabled{{ end }}]
image.: [repository, tag, pullPolicy, pullSecrets]
secrets.: [tls, tokens, store]
storage.: [className, managerSize, oplogSize]
networkPolicy.: [enabled, callers, members, monitoring]
manager.: [{{ $role }}, witnesses, demotionTime]
manager.image.: [tag]
executor.: [{{ $role }}, enabled, handoffGraceSeconds, drainSeconds]
executor.image.: [tag]
gateway.: [{{ $role }}, serviceType, tunnels]
gateway.image.: [tag]
gateway.tunnels.: [enabled, serviceType]
{{- end }}

{{/* A line for each unknown key in `values` and below. It also takes `known`, and the section's `prefix`. */}}
{{- define "leasehold.unknownValues" -}}
{{- $keys := get .known .prefix }}
{{- range $key, $value := .values }}
  {{- $path := print $.prefix $key }}
  {{- if not (has $key $keys) }}
    {{- printf "unknown value %q; expected one of: %s\n" $path (sortAlpha $keys | join ", ") }}
  {{- else if and (kindIs "map" $value) (hasKey $.known (print $path ".")) }}
    {{- include "leasehold.unknownValues" (dict "known" $.known "prefix" (print $path ".") "values" $value) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A line for each mistake in the values. It takes the root. */}}
{{- define "leasehold.mistakes" -}}
{{- $known := include "leasehold.knownValues" . | fromYaml }}
{{- include "leasehold.unknownValues" (dict "known" $known "prefix" "" "values" .Values) }}
{{- if and (hasKey .Values "strictValues") (ne (toString .Values.strictValues) "true") }}
  {{- print "strictValues: an unknown value always fails; remove it, or upgrade with --reset-then-reuse-values\n" }}
{{- end }}
{{- range $prefix, $own := dict "" .Values "manager." .Values.manager "executor." .Values.executor "gateway." .Values.gateway }}
  {{- if kindIs "float64" ($own.image).tag }}
    {{- printf "%simage.tag was read as the number %s; quote it, or 1.10 becomes 1.1\n" $prefix (toJson $own.image.tag) }}
  {{- end }}
{{- end }}
{{- end }}
