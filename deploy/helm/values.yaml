# The defaults use SQLite, with all executors on one node. See docs/kubernetes.md.
image:
  repository: localhost/leasehold
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterName: leasehold
leaseProfile: wan
ipv6: false  # whether a pod's primary address is IPv6

# Left empty, each Secret is generated at the first install.
secrets:
  tls: ""     # has tls.crt, tls.key and ca.crt
  tokens: ""  # has join, admin and caller
  store: ""   # optional and never generated; mounted at /etc/leasehold/store in managers and executors

# For SQLite stores. The volumes must not be network file systems. They survive `helm uninstall`.
storage:
  className: ""
  managerSize: 1Gi
  oplogSize: 10Gi

networkPolicy:
  enabled: true
  # Peers that may reach gateways. `auto`: this namespace, or anybody if gateway.serviceType is LoadBalancer or NodePort.
  # null or []: nobody. Callers can also read /metrics, which needs no token.
  callers: auto
  members: []     # peers that may reach managers, such as services that use the library
  # Peers that may reach every HTTP port. Prometheus scrapes the endpoints of the Service that has the release's name,
  # over HTTPS, with a client certificate and that name as server_name.
  monitoring: []

# In each of the three sections:
#   image     a tag for this role alone; default: image.tag
#   config    keys of docs/configuration.md
#   env       more environment variables, which `config` can use as $(NAME)
#   pod       more fields of the pod's spec, such as nodeSelector or serviceAccountName
#   sidecars  containers that start before the process and stop after it, such as a bridged application
manager:
  image: {tag: ""}
  replicas: 1  # more need etcd, or PostgreSQL with `leadership.standbys: true` in `config`
  # Makes each of 1, 3 or 5 managers a witness; see docs/outages.md. witness.lease and witness.ride_through go in `config`.
  # Each manager gets a Service of its own, which survives `helm uninstall`.
  witnesses: false
  demotionTime: ""  # with witnesses on PostgreSQL: leadership.demotion_time, such as 30s
  config:
    store.url: sqlite:/var/lib/leasehold/manager.db
    cluster.shard_count: 1024
    tls.client_auth: required
  resources: {requests: {cpu: 250m, memory: 128Mi}}
  env: []
  pod: {}
  sidecars: []

executor:
  enabled: true  # false if your own service holds the shards; see values-service.yaml
  image: {tag: ""}
  replicas: 3
  # Set these two, not the keys executor.handoff_grace and executor.stop_drain: a pod gets their sum plus 25 s to stop.
  handoffGraceSeconds: 10
  # How long a stopping pod serves on while its shards move, at most 3600. 0 hands all of them over at once.
  drainSeconds: 60
  config:
    oplog.url: sqlite:/var/lib/leasehold/oplogs
    tls.client_auth: required
  resources: {requests: {cpu: 500m, memory: 256Mi}}
  env: []
  pod: {}
  sidecars: []

gateway:
  image: {tag: ""}
  replicas: 2
  serviceType: ClusterIP
  # Opens port 7492 of the Service RELEASE-tunnels to all sources; see docs/tunnels.md. Members that dial it need the CA,
  # the join token, and the release's name as tls.server_name.
  tunnels: {enabled: false, serviceType: LoadBalancer}
  config: {}  # with `route.keyless: any`, probes, metrics and /v1 move to port 7493
  resources: {requests: {cpu: 250m, memory: 128Mi}}
  env: []
  pod: {}
  sidecars: []

# Do not set this. It is absent when `helm upgrade --reuse-values` keeps the defaults of a chart before 0.1.2.
valuesVersion: 2
