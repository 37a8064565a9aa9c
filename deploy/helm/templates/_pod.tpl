{{/*
Replicas, selector and pod template of a workload. Besides `root` and `role` it takes: command, config, tokens (those
that the pod may read), stopSeconds, and optionally preStop, witnesses, scratch (a writable /tmp) and sqlite (one node,
one shared volume).
*/}}
{{- define "leasehold.workload" -}}
{{- $values := .root.Values }}
{{- $own := get $values .role }}
{{- $release := .root.Release.Name }}
{{- $port := include "leasehold.port" . }}
{{- $store := and (ne .role "gateway") $values.secrets.store -}}
replicas: {{ $own.replicas }}
minReadySeconds: 5
selector:
  matchLabels: {{- include "leasehold.labels" . | nindent 4 }}
template:
  metadata: {{- include "leasehold.podMetadata" . | nindent 4 }}
  spec:
    {{- mergeOverwrite (include "leasehold.podDefaults" . | fromYaml) $own.pod | toYaml | nindent 4 }}
    {{- with $own.sidecars }}
    initContainers:
      {{- range . }}
      - {{ merge (dict "restartPolicy" "Always") . | toJson }}
      {{- end }}
    {{- end }}
    containers:
      - name: {{ .role }}
        image: {{ $values.image.repository }}:{{ include "leasehold.tag" . }}
        imagePullPolicy: {{ $values.image.pullPolicy }}
        command: {{ toJson .command }}
        env:
          - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          {{- if .witnesses }}
          - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          {{- end }}
          {{- /* Commands reach the witnesses also while no manager is ready. */}}
          - {name: LEASEHOLD_MANAGER, value: {{ .witnesses | default (print $release "-manager:7470") | quote }}}
          {{- range $own.env }}
          - {{ toJson . }}
          {{- end }}
          {{- include "leasehold.config" . | trim | nindent 10 }}
        ports:
          - {name: grpc, containerPort: {{ $port }}}
          {{- /* `http` always has the process's own routes, so probes and scrapes also find them during a rollout. */}}
          {{- with include "leasehold.apiPort" . }}
          - {name: forward, containerPort: {{ add1 $port }}}
          - {name: http, containerPort: {{ . }}}
          {{- else }}
          - {name: http, containerPort: {{ add1 $port }}}
          {{- end }}
        startupProbe: {httpGet: {path: /livez, port: http, scheme: HTTPS}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 120}
        livenessProbe: {httpGet: {path: /livez, port: http, scheme: HTTPS}, timeoutSeconds: 5, failureThreshold: 6}
        readinessProbe: {httpGet: {path: /readyz, port: http, scheme: HTTPS}, periodSeconds: 2, timeoutSeconds: 2}
        {{- with .preStop }}
        lifecycle: {preStop: {{ toJson . }}}
        {{- end }}
        resources: {{ toJson $own.resources }}
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        volumeMounts:
          - {name: tls, mountPath: /etc/leasehold/tls, readOnly: true}
          - {name: tokens, mountPath: /etc/leasehold/tokens, readOnly: true}
          {{- if $store }}
          - {name: store, mountPath: /etc/leasehold/store, readOnly: true}
          {{- end }}
          {{- if .scratch }}
          - {name: scratch, mountPath: /tmp}
          {{- end }}
          {{- if .sqlite }}
          - {name: data, mountPath: /var/lib/leasehold}
          {{- end }}
    volumes:
      - name: tls
        secret: {secretName: {{ $values.secrets.tls | default (print $release "-tls") }}, defaultMode: 0440}
      - name: tokens
        secret:
          secretName: {{ $values.secrets.tokens | default (print $release "-tokens") }}
          defaultMode: 0440
          items:
            {{- range .tokens }}
            - {key: {{ . }}, path: {{ . }}}
            {{- end }}
      {{- with $store }}
      - name: store
        secret: {secretName: {{ . }}, defaultMode: 0440}
      {{- end }}
      {{- if .scratch }}
      - {name: scratch, emptyDir: {}}
      {{- end }}
      {{- if .sqlite }}
      - name: data
        persistentVolumeClaim: {claimName: {{ $release }}-{{ .role }}}
      {{- end }}
{{- end }}

{{- define "leasehold.podMetadata" -}}
{{- $own := get .root.Values .role }}
{{- range $key, $_ := include "leasehold.labels" . | fromYaml }}
  {{- if hasKey ($own.podLabels | default dict) $key }}
  {{- fail (printf "%s.podLabels: the chart selects its pods by %s; remove it" $.role $key) }}
  {{- end }}
{{- end -}}
labels: {{- include "leasehold.labels" . | nindent 2 }}
{{- include "leasehold.textEntries" $own.podLabels }}
{{- with include "leasehold.textEntries" $own.podAnnotations }}
annotations: {{- . }}
{{- end }}
{{- end }}

{{/* The entries of a map, indented, with the strings that labels and annotations need. null removes an entry. */}}
{{- define "leasehold.textEntries" -}}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
  {{ quote $key }}: {{ include "leasehold.text" $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{- define "leasehold.podDefaults" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .root.Values.image.pullSecrets }}
terminationGracePeriodSeconds: {{ .stopSeconds }}
securityContext:
  runAsNonRoot: true
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- if .sqlite }}
affinity:
  podAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{- include "leasehold.labels" . | nindent 12 }}
{{- else }}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    {{- if .witnesses }}
    {{- /* One node must not take a majority with it, as long as there are enough nodes. */}}
    whenUnsatisfiable: DoNotSchedule
    nodeTaintsPolicy: Honor
    {{- else }}
    whenUnsatisfiable: ScheduleAnyway
    {{- end }}
    labelSelector:
      matchLabels: {{- include "leasehold.labels" . | nindent 8 }}
{{- end }}
{{- end }}

{{/* The volume of a role that uses SQLite. Takes `size`. */}}
{{- define "leasehold.volume" -}}
{{- if .sqlite }}
---
apiVersion: v1
kind: PersistentVolumeClaim
{{ include "leasehold.metadata" . }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: {{ .size }}}}
  {{- with .root.Values.storage.className }}
  storageClassName: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
