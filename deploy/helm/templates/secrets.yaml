{{- /* An upgrade keeps what is in the cluster, including values that an operator has rotated. */}}
{{- if not .Values.secrets.tls }}
---
apiVersion: v1
kind: Secret
{{ include "leasehold.metadata" (dict "root" . "role" "tls") }}
type: kubernetes.io/tls
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-tls") }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $ca := genCA (print .Release.Name " CA") 3650 }}
  {{- $gateway := print .Release.Name "-gateway" }}
  {{- $qualified := print $gateway "." .Release.Namespace }}
  {{- $names := list .Release.Name "localhost" $gateway $qualified (print $qualified ".svc") (print $qualified ".svc.cluster.local") }}
  {{- $certificate := genSignedCert .Release.Name nil $names 3650 $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
{{- if not .Values.secrets.tokens }}
---
apiVersion: v1
kind: Secret
{{ include "leasehold.metadata" (dict "root" . "role" "tokens") }}
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-tokens") }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- range list "join" "admin" "caller" }}
  {{ . }}: {{ randAlphaNum 43 | b64enc }}
  {{- end }}
  {{- end }}
{{- end }}
