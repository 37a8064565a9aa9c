{{- $roles := list "manager" "executor" "gateway" }}
{{- if not (include "leasehold.hasExecutors" (dict "root" .)) }}
{{- $roles = without $roles "executor" }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.members) (not .Values.gateway.tunnels.enabled) }}
{{- fail "networkPolicy.members: with executor.enabled false, list your service's pods here, or none can reach a manager" }}
{{- end }}
{{- end }}
{{- range $role := $roles }}
{{- $pod := dict "root" $ "role" $role }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "leasehold.metadata" $pod }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "leasehold.labels" $pod | nindent 6 }}
{{- if $.Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "leasehold.metadata" $pod }}
spec:
  podSelector:
    matchLabels: {{- include "leasehold.labels" $pod | nindent 6 }}
  policyTypes: [Ingress]
  {{- $peers := list (dict "podSelector" (dict "matchLabels" (include "leasehold.labels" (dict "root" $) | fromYaml))) }}
  {{- $isOpen := false }}
  ingress:
    - ports: [{port: grpc}]
      from:
        - podSelector:
            matchLabels: {{- include "leasehold.labels" (dict "root" $) | nindent 14 }}
    {{- if eq $role "manager" }}
    - ports: [{port: http}]
      from:
        - podSelector:
            matchLabels: {{- include "leasehold.labels" $pod | nindent 14 }}
    {{- end }}
    {{- with and (eq $role "gateway") $.Values.networkPolicy.callers }}
    - ports: [{port: grpc}, {port: http}{{ if include "leasehold.apiPort" $pod }}, {port: forward}{{ end }}]
      {{- if kindIs "slice" . }}
      from: {{ toJson . }}
      {{- $peers = concat $peers . }}
      {{- else if ne (toString .) "auto" }}
      {{- fail (printf "networkPolicy.callers: must be a list of peers, null or auto, not %v" .) }}
      {{- else if not (has $.Values.gateway.serviceType (list "LoadBalancer" "NodePort")) }}
      from: [{"podSelector":{}}]
      {{- $peers = append $peers (dict "podSelector" dict) }}
      {{- else }}
      {{- $isOpen = true }}
      {{- end }}
    {{- end }}
    {{- if and (eq $role "gateway") $.Values.gateway.tunnels.enabled }}
    - ports: [{port: 7492}]
    {{- end }}
    {{- with and (eq $role "manager") $.Values.networkPolicy.members }}
    - ports: [{port: grpc}, {port: http}]
      from: {{ toJson . }}
      {{- $peers = concat $peers . }}
    {{- end }}
    {{- with $.Values.networkPolicy.monitoring }}
    - ports: [{port: http}]
      from: {{ toJson . }}
      {{- $peers = concat $peers . }}
    {{- end }}
    {{- /* Istio's ambient mode carries the traffic of all these peers through one port. Tunnels come from outside the mesh. */}}
    - ports: [{port: 15008}]
      {{- if not $isOpen }}
      from: {{ toJson $peers }}
      {{- end }}
{{- end }}
{{- end }}
