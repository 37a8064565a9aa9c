{{- /* For `helm template`, which does not show NOTES.txt. */}}
{{- range include "leasehold.warnings" . | splitList "\n" | compact }}
# WARNING: {{ . }}
{{- end }}
