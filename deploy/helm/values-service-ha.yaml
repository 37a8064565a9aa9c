# Recommended for your own service: three managers on your PostgreSQL that are also witnesses, and gateways that forward
# to the service's pods. See docs/operate/outages.md. deploy/kubernetes/example has such a service.
# A release of values-service.yaml can upgrade to this.
manager:
  replicas: 3
  witnesses: true
  config:
    # Name a Service that follows the primary, or every server: postgres://leasehold@db1:5432,db2:5432/leasehold
    store.url: postgres://leasehold@postgres:5432/leasehold
    leadership.standbys: true
  env:
    - name: PGPASSWORD
      valueFrom: {secretKeyRef: {name: leasehold-postgres, key: password}}

executor:
  enabled: false

gateway:
  config:
    # If your service serves TLS, use https, and set route.server_name to a name in its certificate.
    route.forward: http
    # Where a request has its key. This is the example's route.
    route.key: path:/visits/{key}
    # Sends requests without a key, such as a login, to any ready pod. The gateway's own routes move to port 7493:
    # route.keyless: any
    # The caller token takes the header Authorization. If your service checks its callers itself, turn the token off.
    # The gateway then only forwards, and refuses its own /v1 routes:
    # route.token_file: ""

networkPolicy:
  # Pods with this label may reach the managers. For pods in another namespace, add a namespaceSelector.
  members:
    - podSelector: {matchLabels: {leasehold-member: "true"}}
