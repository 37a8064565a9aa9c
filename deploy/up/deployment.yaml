apiVersion: apps/v1
kind: Deployment
metadata: {name: visits}
spec:
  replicas: 3
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector: {matchLabels: {app: visits}}
  template:
    metadata: {labels: {app: visits}}
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: visits}}
          matchLabelKeys: [pod-template-hash]
      # Keeps the lock files, so that a restarted container need not wait for the lease.
      volumes: [{name: state, emptyDir: {}}]
      containers:
        - name: visits
          image: registry.example/visits:1
          envFrom: [{secretRef: {name: visits}}]
          env:
            - {name: LEASEHOLD_STATE_DIR, value: /var/lib/leasehold}
            - {name: LEASEHOLD_EXIT_ON_REFUSED_PASSWORD, value: "true"}
            - {name: LEASEHOLD__ROUTE__UNDERSCORES_IN_HEADERS, value: drop}
          volumeMounts: [{name: state, mountPath: /var/lib/leasehold}]
          # A stopping unit is left out after 2 s. It keeps its port open for 5 s.
          readinessProbe:
            httpGet: {path: /readyz, port: 8080}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 2
          # There is no CPU limit, because a throttled unit can lose its lease.
          resources: {requests: {cpu: 250m, memory: 256Mi}}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
---
apiVersion: v1
kind: Service
metadata: {name: visits}
spec:
  selector: {app: visits}
  ports: [{port: 80, targetPort: 8080}]
---
# Drains of nodes stop one unit at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: visits}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app: visits}}
---
# Anyone reaches the public port. Only units and workers reach the private ones.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: visits}
spec:
  podSelector: {matchLabels: {app: visits}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8080}]
    - from:
        - podSelector: {matchLabels: {app: visits}}
        - podSelector: {matchLabels: {app: visits-worker}}
