# Units with --peers, in place of deployment.yaml. See docs/deploy/units.md.
# The Secret `visits` has DATABASE_URL and LEASEHOLD_SECRET. Pods beyond the first three run no manager.
# A StatefulSet starts a pod only when the last one of that name has ended. Never force-delete one.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: visits}
spec:
  replicas: 3
  serviceName: visits-peers
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: visits}}
  template:
    metadata: {labels: {app: visits}}
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: visits}}
      # Keeps the lock files, so that a restarted container need not wait for the lease.
      volumes: [{name: state, emptyDir: {}}]
      containers:
        - name: visits
          image: registry.example/visits:1
          envFrom: [{secretRef: {name: visits}}]
          env:
            - {name: LEASEHOLD_PEERS, value: "visits-0.visits-peers,visits-1.visits-peers,visits-2.visits-peers"}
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
# Gives each pod its name. A witness must be found before its unit is ready.
apiVersion: v1
kind: Service
metadata: {name: visits-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: visits}
  # Only a service mesh needs these. They are the ports that units dial at each other's addresses.
  ports:
    - {name: manager, port: 7470, appProtocol: tcp}
    - {name: page, port: 7471, appProtocol: tcp}
    - {name: application, port: 7472, appProtocol: tcp}
    - {name: gateway, port: 7473, appProtocol: tcp}
---
apiVersion: v1
kind: Service
metadata: {name: visits}
spec:
  selector: {app: visits}
  ports: [{port: 80, targetPort: 8080}]
---
# Keeps a majority of the witnesses while nodes are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: visits}
spec:
  maxUnavailable: 1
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
