# A service that holds shards, in the namespace of a release `leasehold` with values-service-ha.yaml. See docs/deploy/kubernetes.md.
# Callers need no Service of it: gateways dial the owner's IP address, whether its pod is ready or not.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: visits
spec:
  replicas: 3
  # An old pod stops only when a new one is ready. So a version that cannot load its shards halts the rollout.
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {app.kubernetes.io/name: visits}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: visits
        leasehold-member: "true"  # matches networkPolicy.members
    spec:
      # STOP_DRAIN_SECONDS, plus the library's `grace` of 10 s, plus 25 s.
      terminationGracePeriodSeconds: 95
      # Otherwise the program is process 1, which loses a SIGTERM that comes before it has a handler. It would then
      # join, take shards, and be killed with them.
      shareProcessNamespace: true
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000  # lets the process read the Secrets
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: visits}
      containers:
        - name: visits
          image: registry.example/visits:1  # built from the Dockerfile beside this file
          command: [python3, /app/visits.py]  # no shell in between, so that SIGTERM reaches it
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: MANAGERS, value: "leasehold-manager:7470"}
            - {name: MANAGERS_TLS_NAME, value: leasehold}  # the release's name
            - {name: STOP_DRAIN_SECONDS, value: "60"}
          ports:
            - {name: http, containerPort: 8080}
          # These two kill the container, so they must not ask for settled(): a pod serves shards before it settles.
          # The start may take the library's `join_timeout` of 60 s.
          startupProbe: {httpGet: {path: /livez, port: http}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 120}
          livenessProbe: {httpGet: {path: /livez, port: http}, timeoutSeconds: 5, failureThreshold: 6}
          # ready() and settled(). The latter stays true, so later moves do not make the pod unready.
          readinessProbe: {httpGet: {path: /readyz, port: http}, periodSeconds: 2, timeoutSeconds: 2}
          resources: {requests: {cpu: 250m, memory: 128Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: tls, mountPath: /etc/leasehold/tls, readOnly: true}
            - {name: tokens, mountPath: /etc/leasehold/tokens, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tls
          secret: {secretName: leasehold-tls, defaultMode: 0440}
        - name: tokens
          secret:
            secretName: leasehold-tokens
            defaultMode: 0440
            items: [{key: join, path: join}]  # not the admin token
        # For the holder's socket and the identity file. With that file, a restarted container frees its shards at once.
        - name: tmp
          emptyDir: {}
---
# Only a service mesh needs this. As HTTP, the mesh would route a request by its header Host, and not to its key's owner.
apiVersion: v1
kind: Service
metadata:
  name: visits-pods
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: visits}
  ports:
    - {name: application, port: 8080, appProtocol: tcp}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: visits
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: visits}
---
# Gateways check the caller token, so only they may reach the service. Its own pods call each other's methods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: visits
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: visits}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: http}, {port: 15008}]  # the second is for Istio's ambient mode
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: leasehold
              app.kubernetes.io/instance: leasehold
              app.kubernetes.io/component: gateway
        - podSelector:
            matchLabels: {app.kubernetes.io/name: visits}
