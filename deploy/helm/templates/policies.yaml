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
    {{- if and (eq $role "gateway") (kindIs "invalid" $.Values.networkPolicy.callers) }}
    - ports: [{port: grpc}, {port: http}]
      {{- if not (has $.Values.gateway.serviceType (list "LoadBalancer" "NodePort")) }}
      from: [{"podSelector":{}}]
      {{- end }}
    {{- end }}
    {{- with and (eq $role "gateway") $.Values.networkPolicy.callers }}
    - ports: [{port: grpc}, {port: http}]
      from: {{ toJson . }}
    {{- end }}
    {{- if and (eq $role "gateway") $.Values.gateway.tunnels.enabled }}
    - ports: [{port: 7492}]
    {{- end }}
    {{- with and (eq $role "manager") $.Values.networkPolicy.members }}
    - ports: [{port: grpc}, {port: http}]
      from: {{ toJson . }}
    {{- end }}
    {{- with $.Values.networkPolicy.monitoring }}
    - ports: [{port: http}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}
