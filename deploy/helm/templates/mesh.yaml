{{- /*
A headless Service for each role. Processes dial each other's pods by IP address, and Istio's sidecars use mutual TLS only
for an address and a port that a Service declares. The release's own Service must not get these ports, because Prometheus
scrapes all that it has.
*/}}
{{- $roles := list "manager" "executor" "gateway" }}
{{- if not (include "leasehold.hasExecutors" (dict "root" .)) }}
{{- $roles = without $roles "executor" }}
{{- end }}
{{- range $role := $roles }}
{{- $pod := dict "root" $ "role" $role }}
---
apiVersion: v1
kind: Service
{{ include "leasehold.metadata" (dict "root" $ "role" (print $role "-pods")) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "leasehold.labels" $pod | nindent 4 }}
  ports:
    - {name: grpc, port: {{ include "leasehold.port" $pod }}, appProtocol: tls}
    - {name: http, port: {{ include "leasehold.port" $pod | add1 }}, appProtocol: https}
    {{- if and (eq $role "gateway") $.Values.gateway.tunnels.enabled }}
    - {name: tunnels, port: 7492, appProtocol: tls}
    {{- end }}
    {{- with include "leasehold.apiPort" $pod }}
    - {name: api, port: {{ . }}, appProtocol: https}
    {{- end }}
{{- end }}
