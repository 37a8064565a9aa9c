# Lists every pod, for the StatefulSets and for Prometheus.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "leasehold.labels" (dict "root" .) | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "leasehold.labels" (dict "root" .) | nindent 4 }}
  ports:
    - {name: metrics, port: 7471, targetPort: http, appProtocol: https}
{{- range $role, $type := dict "manager" "ClusterIP" "gateway" .Values.gateway.serviceType }}
{{- $pod := dict "root" $ "role" $role }}
---
apiVersion: v1
kind: Service
{{ include "leasehold.metadata" $pod }}
spec:
  type: {{ $type }}
  selector: {{- include "leasehold.labels" $pod | nindent 4 }}
  ports:
    - {name: grpc, port: {{ include "leasehold.port" $pod }}, appProtocol: tls}
    - {name: http, port: {{ include "leasehold.port" $pod | add1 }}, appProtocol: https}
    {{- with include "leasehold.apiPort" $pod }}
    - {name: api, port: {{ . }}, targetPort: http, appProtocol: https}
    {{- end }}
{{- end }}
