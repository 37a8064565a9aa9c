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
          readinessProbe: {httpGet: {path: /readyz, port: 8080}, periodSeconds: 2}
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
