{{- /*
A Service for each manager, because a witness needs one address for good. The pod's own DNS name would not do: it is cached
for a while after a restart, so a rollout could hide all witnesses at once.
*/}}
{{- $pod := dict "root" . "role" "manager" }}
{{- if include "leasehold.witnesses" $pod }}
{{- range until (int .Values.manager.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-manager-{{ . }}
  labels: {{- include "leasehold.labels" $pod | nindent 4 }}
  {{- /* Leases name this address until the rollout that switches witnesses off has ended. */}}
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- /* Witnesses are needed most while the store is down and no manager is ready. */}}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-manager-{{ . }}
  ports:
    - {name: grpc, port: 7470, appProtocol: tls}
{{- end }}
{{- end }}
