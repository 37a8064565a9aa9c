{{- if .Values.gateway.tunnels.enabled }}
# Apart from the gateway's Service, so that exposing it does not expose the callers' ports.
apiVersion: v1
kind: Service
{{ include "leasehold.metadata" (dict "root" . "role" "tunnels") }}
spec:
  type: {{ .Values.gateway.tunnels.serviceType }}
  selector: {{- include "leasehold.labels" (dict "root" . "role" "gateway") | nindent 4 }}
  ports:
    - {name: tunnels, port: 7492, appProtocol: tls}
{{- end }}
