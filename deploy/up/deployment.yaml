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
# Only a service mesh needs this. It declares the ports that units dial at each other's addresses.
apiVersion: v1
kind: Service
metadata: {name: visits-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: visits}
  ports:
    - {name: manager, port: 7470, appProtocol: tcp}
    - {name: page, port: 7471, appProtocol: tcp}
    - {name: application, port: 7472, appProtocol: tcp}
    - {name: gateway, port: 7473, appProtocol: tcp}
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
# Istio's ambient mode reaches every port through 15008. There, also apply istio.yaml.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: visits}
spec:
  podSelector: {matchLabels: {app: visits}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8080}, {port: 15008}]
    - from:
        - podSelector: {matchLabels: {app: visits}}
        - podSelector: {matchLabels: {app: visits-worker}}
