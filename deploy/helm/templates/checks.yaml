{{- with include "leasehold.mistakes" . | trim }}
{{- fail . }}
{{- end }}
